# A clone needs only Go and make; `make help` lists the targets.

# The tag without its "v", or NEXT-dev+COMMIT. Without git it is empty, and cmd/internal/release determines it. The length of the
# commit hash is fixed, so that all clones build identical packages.
TAG     := $(shell git describe --tags --exact-match --match 'v*' --dirty=+dirty 2>/dev/null)
COMMIT  := $(shell git describe --always --exclude '*' --abbrev=12 --dirty=.dirty 2>/dev/null)
VERSION ?= $(or $(TAG:v%=%),$(if $(COMMIT),$(shell cat cmd/internal/release/next.txt)-dev+$(COMMIT)))
LDFLAGS := -s -w -X main.version=$(VERSION)
TOOL    := go tool -modfile=tools.mod
SITE    := docs/.vitepress
MODULES := . control/gateway cmd/internal/packaging/image
JSTOOLS := .ci/js
GOTEST  ?= go test
FUZZTIME ?= 30s
SOAK    ?= 5m
BENCH   ?= .
COUNT   ?= 6
TESTS   ?= ./node/... ./control/... ./cluster/...
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
CHAOS   ?= 8m
RUNS    ?= 2000
GATEWAYS ?= pyserve traefik
# Tests of many nodes in virtual time, which log durations and traffic.
VIRTUAL := LargeCluster|ProbesOfABackend|KilledBackend

.DEFAULT_GOAL := help

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-21s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build: ## build bin/pyserve and bin/pyservectl
	CGO_ENABLED=0 go build -trimpath -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...

.PHONY: package
package: ## build release archives, packages and checksums for PLATFORMS in bin/package
	VERSION='$(VERSION)' sh cmd/internal/packaging/build $(PLATFORMS)

.PHONY: image
image: ## build the container image for the Linux PLATFORMS as an OCI layout in bin/image
	VERSION='$(VERSION)' sh cmd/internal/packaging/build-image $(patsubst linux/%,%,$(filter linux/%,$(PLATFORMS)))

.PHONY: chart
chart: ## package the Helm chart with the Gateway API's CRDs in bin/chart; needs helm
	rm -rf bin/chart
	VERSION='$(VERSION)' sh cmd/internal/packaging/build-chart bin/chart

.PHONY: docs
docs: $(SITE)/node_modules ## build the manual as a website in bin/docs; needs Node.js
	cd $(SITE) && npm run build

$(SITE)/node_modules $(JSTOOLS)/node_modules: %/node_modules: %/package-lock.json
	cd $* && npm ci --prefer-offline --ignore-scripts --no-audit --no-fund
	@touch $@

.PHONY: up
up: build ## run a local demo cluster; Ctrl-C stops it
	@exec bin/pyserve up

# Property tests try the same examples in every run, so a failure comes from the change. A plain `go test` tries new ones.
test test-long test-race stress jitter: export RAPID_SEED = 1
# These targets share compiled packages with each other and with release builds. Profile-guided optimization would
# compile every package a second time.
SHARED := test test-long test-race precompile stress jitter e2e test-packages lint verify generate \
	test-gateway gateway-conformance gateway-lab bench-gateway
$(SHARED): export GOFLAGS := $(shell go env GOFLAGS) -trimpath -pgo=off
$(filter-out test-race,$(SHARED)): export CGO_ENABLED = 0
# Most tests wait more than they compute, so more run at once than two cores suggest. ./e2e takes longest and starts first.
PARALLEL := -p 4 -parallel 6 -vet=off
# For the race detector: all packages but the two large parsers, which have no goroutines, and those that test binaries.
CONCURRENT = $(shell go list ./... | grep -vE '/config$$|/node/wire/http1$$|/e2e|/differential$$')

# Linking the test binaries is a quarter of the work, and much of that is garbage collection.
test: export GOGC = 300
.PHONY: test
test: ## run the unit tests and the main end-to-end tests; needs only Go
	$(GOTEST) $(PARALLEL) -short ./e2e ./...

.PHONY: test-all
test-all: test test-long test-race test-gateway ## run test, test-long, test-race and test-gateway; .ci/install installs their tools

.PHONY: test-long
test-long: ## also test earlier releases, network namespaces, the browser, external tools and large simulations
	$(GOTEST) $(PARALLEL) -timeout 30m ./e2e ./...

.PHONY: test-race
test-race: ## run the short tests with the race detector; needs a C compiler
	$(GOTEST) $(PARALLEL) -timeout 30m -short -race $(CONCURRENT)
	go -C control/gateway test -vet=off -short -race ./controlplane

# go list compiles the tests without linking them.
.PHONY: precompile
precompile: ## fill the build cache for test-gateway and test-race
	go -C control/gateway list -export -test ./... >/dev/null
	CGO_ENABLED=1 go list -export -test -race $(CONCURRENT) >/dev/null

# The profile changes what escapes to the heap. Only the packages that have allocation tests are compiled with it.
.PHONY: test-pgo
test-pgo: ## run the node's allocation tests with the profile that releases are built with
	$(GOTEST) -pgo=$(CURDIR)/cmd/pyserve/default.pgo -gcflags=all=-dwarf=false -vet=off -short -run Allocat \
		$$(grep -rl --include='*_test.go' '^func Test.*Allocat' ./node | sed 's,/[^/]*$$,,' | sort -u)

# The three builds have the same compiler flags, so the code is compiled once. They omit the profile, which test-pgo checks.
.PHONY: test-packages
test-packages: ## send requests through the programs of the .deb, the image and make up; needs root on Debian
	$(MAKE) build package image PLATFORMS=linux/$$(go env GOARCH)
	PYSERVE_PACKAGES=1 $(GOTEST) -count=1 -run '^TestPackaged' ./e2e

.PHONY: stress
stress: ## run the short tests COUNT (6) times in random order, to find flaky tests
	$(GOTEST) $(PARALLEL) -timeout 2h -short -shuffle=on -count=$(COUNT) ./e2e ./...

.PHONY: jitter
jitter: ## run the short tests of TESTS="-run RE ./node" COUNT times with random scheduling delays; Linux only
	go run e2e/jitter/run.go -out bin/jitter
	GOFLAGS="$$(go env GOFLAGS) -overlay=$(CURDIR)/bin/jitter/overlay.json" \
		$(GOTEST) -p 16 -parallel 6 -timeout 2h -vet=off -short -count=$(COUNT) $(TESTS)

.PHONY: e2e
e2e: ## run all end-to-end tests, bypassing the test cache
	$(GOTEST) $(PARALLEL) -timeout 30m -count=1 ./e2e

.PHONY: test-docker
test-docker: ## containers on two real Docker hosts in network namespaces; needs root, dockerd and a static busybox
	REAL_DOCKER=1 go test -count=1 -v -run '^TestRealDocker$$' ./e2e

.PHONY: soak
soak: ## run mixed traffic with failures and applies for SOAK (5m), then an overload in 512 MiB
	SOAK=$(SOAK) go test -count=1 -v -timeout 0 -run '^TestSoak' ./e2e

.PHONY: domains
domains: ## issue certificates for 2,000 names from hosts_url on three nodes in network namespaces; needs root
	go tool -modfile=tools.mod -n pebble && go tool -modfile=tools.mod -n pebble-challtestsrv
	PYSERVE_DOMAINS=2000 go test -count=1 -v -timeout 30m -exec 'unshare -n' -run '^TestThousandsOfCustomerDomains$$' ./e2e

.PHONY: teams-chaos
teams-chaos: ## have ten teams apply 100 times each while the leader is killed
	PYSERVE_TEAMS_CHAOS=1 go test -count=1 -v -timeout 30m -run '^TestTeamsApplyWhileTheLeaderIsKilled$$' ./e2e

.PHONY: teams-model
teams-model: ## check the isolation of teams under random operations for ten minutes
	PYSERVE_TEAMS_MODEL=10m go test -count=1 -v -timeout 30m -run '^TestTeamModel$$' ./control/api

.PHONY: convert-differential
convert-differential: ## compare RUNS (2000) converted configs per dialect with nginx, HAProxy, Caddy and Traefik
	CONVERT_CONFIGS=$(RUNS) go test -count=1 -v -timeout 1h -run TestDifferential ./cmd/internal/convert/differential

.PHONY: catalog-peers
catalog-peers: ## discovery under load with real consul, etcd, kube-apiserver, kube-controller-manager and kubectl; needs root
	go test -c -o bin/e2e.test ./e2e && go build ./cmd/...
	cd e2e && CATALOG_PEERS=1 unshare -n sh -c 'ip link set lo up && ip address add 10.99.0.1/24 dev lo && \
		../bin/e2e.test -test.v -test.run ^TestCatalogPeers'

GATEWAY_TEST := go -C control/gateway test -vet=off -ldflags=-w -count=1 -timeout 20m -parallel 8

.PHONY: test-gateway
test-gateway: export RAPID_SEED = 1
test-gateway: ## test the Kubernetes controller, also in a lab with the conformance suite; needs root and micromamba
	sh control/gateway/lab/install-tools
	$(GATEWAY_TEST) ./...

.PHONY: gateway-conformance
gateway-conformance: ## run the Gateway API conformance suite into bin/gateway-conformance.yaml; needs root and micromamba
	sh control/gateway/lab/install-tools
	@mkdir -p bin && rm -f bin/gateway-conformance.yaml
	CI=true $(GATEWAY_TEST) -v -run '^TestConformance$$' ./e2e \
		-args -version '$(VERSION)' -report-output '$(CURDIR)/bin/gateway-conformance.yaml'

.PHONY: gateway-lab
gateway-lab: ## run a Kubernetes lab until Ctrl-C; enter it with bin/lab/gateway-lab exec bash; needs root and micromamba
	sh control/gateway/lab/install-tools
	go -C control/gateway build -o ../../bin/lab/ ./lab/gateway-lab
	@exec bin/lab/gateway-lab run

.PHONY: bench-gateway
bench-gateway: ## benchmark GATEWAYS (pyserve traefik) into bin/gateway.md; flags: GATEWAY="-rows scale -routes 1000"
	sh control/gateway/lab/install-tools $(if $(filter traefik,$(GATEWAYS)),traefik:traefik=3.7.1)
	@mkdir -p bin && rm -f bin/gateway.md
	for gateway in $(GATEWAYS); do \
		CI=true $(GATEWAY_TEST) -v -run '^$$' -bench '^BenchmarkGateway$$' -benchtime 1x ./e2e \
			-args -gateway $$gateway -markdown '$(CURDIR)/bin/gateway.md' $(GATEWAY) || exit; \
	done
	@cat bin/gateway.md

.PHONY: h2spec
h2spec: ## run the HTTP/2 conformance tests; part of test-long
	go test -count=1 -v -run TestSpecification ./node/downstream/http2conn

.PHONY: bench-cache
bench-cache: ## the cache at scale: 1,000 concurrent misses, a purge of 100 nodes, memory under a scan; one part: PART=misses, scan or purge
	PYSERVE_CACHE_SCALE=1 go test -count=1 -v -run 'TestCacheAtScale/$(PART)' ./e2e
.PHONY: cache-tests
cache-tests: build ## the public HTTP cache tests against a node; needs Node.js, and installs them from npm into bin/cache-tests
	npm install --prefix bin/cache-tests --no-audit --no-fund --ignore-scripts http-cache-tests@0.4.5
	node e2e/cachetests/run.mjs bin/pyserve bin/cache-tests/node_modules/http-cache-tests

.PHONY: lint
lint: ## run gofmt, vet, staticcheck, buf and actionlint
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); if [ -n "$$unformatted" ]; then echo "not gofmt-ed:"; echo "$$unformatted"; exit 1; fi
	staticcheck=$$($(TOOL) -n staticcheck) && for module in $(MODULES); do \
		(cd $$module && go vet ./... && $$staticcheck ./...) || exit; \
	done
	$(TOOL) buf lint
	$(TOOL) actionlint

.PHONY: generate
generate: ## regenerate the protobuf code, the config schema and the tables in docs/reference
	$(TOOL) buf generate
	go test -count=1 -run 'TestReference|TestSchemaFile' ./config -update
	go test -count=1 -run 'TestReferenceOfMetrics|TestReferenceOfFlags' ./cmd/pyserve -update
	go test -count=1 -run TestCommandReference ./cmd/pyservectl -update
	go test -count=1 -run TestReferenceHasEveryField ./node/telemetry/accesslog -update

.PHONY: lint-js
lint-js: $(JSTOOLS)/node_modules ## run ESLint and tsc on the dashboard's JavaScript, except files marked @ts-nocheck; needs Node.js
	$(JSTOOLS)/node_modules/.bin/eslint --config $(JSTOOLS)/eslint.config.js --max-warnings 0 \
		$$(grep -rL --include='*.js' '^// @ts-nocheck' cmd/internal/dashboard/static)
	$(JSTOOLS)/node_modules/.bin/tsc --checkJs --project $(JSTOOLS)

.PHONY: verify
verify: docs lint-js ## check generated code, protobuf compatibility, go.mod, the website build and JavaScript
	@sh .ci/verify $(MODULES)

.PHONY: fuzz
fuzz: ## run each fuzz test for FUZZTIME (30s)
	@sh .ci/fuzz $(FUZZTIME)

.PHONY: bench
bench: ## run the benchmarks COUNT (6) times and summarize them with benchstat
	@out=$$(mktemp); trap 'rm -f "$$out"' EXIT; \
	go test -run '^$$' -bench '$(BENCH)' -benchmem -count $(COUNT) $$(go list ./... | grep -v /e2e) | tee "$$out"; \
	$(TOOL) benchstat "$$out"

.PHONY: bench-peers
bench-peers: ## benchmark against other proxies into bin/peers.md; flags: PEERS="-rounds 5"
	@mkdir -p bin
	go run ./e2e/bench/peers -markdown bin/peers.md $(PEERS)

.PHONY: pgo
pgo: ## refresh cmd/pyserve/default.pgo from a mix of benchmark scenarios
	@out=$$(mktemp -d); trap 'rm -rf "$$out"' EXIT; \
	go run ./e2e/bench/peers -proxy pyserve -rounds 1 -seconds 5 -profiles "$$out" \
		-scenario '^(small-(64|512)|browser-64|connection-64|tls-16|http2-64|grpc-8|websocket-128|tcp-connection|upload-64k|production)$$' && \
	go tool pprof -proto -output cmd/pyserve/default.pgo "$$out"/*.pprof

.PHONY: chaos
chaos: ## kill and partition store leaders for CHAOS (8m), checking for lost or duplicated writes
	PYSERVE_STORE_CHAOS=$(CHAOS) go test -count=1 -timeout 2h -v -run TestNoWriteIsLostOrDoneTwice ./control/store

.PHONY: evidence
evidence: ## simulate RUNS (2000) rollouts of each kind, measuring false alarms and detection time
	EVIDENCE_RUNS=$(RUNS) go test -count=1 -v -timeout 1h -run TestSimulatedRollouts ./control/deploy/evidence

.PHONY: rollouts
rollouts: ## measure rollouts on 20 nodes into bin/rollouts.md; flags: ROLLOUTS="-harmless 10", -safe or -deploys
	@mkdir -p bin
	go run ./e2e/bench/rollouts -markdown bin/rollouts.md $(ROLLOUTS)

.PHONY: bench-control
bench-control: ## benchmark a control node with 1,000 nodes into bin/scale.md; flags: SCALE="-short"
	@mkdir -p bin
	go run ./e2e/bench/scale -only 'apply|reconnect|swap|failover|endpoints' -markdown bin/scale.md $(SCALE)

.PHONY: churn
churn: ## measure node churn during applies into bin/churn.md; flags: CHURN="-churn 1m"
	@mkdir -p bin
	go run ./e2e/bench/scale -only churn -markdown bin/churn.md $(CHURN)

.PHONY: bench-cluster
bench-cluster: ## benchmark gossip, health checks and drains into bin/cluster.md; flags: CLUSTER="-rounds 3"
	@mkdir -p bin
	@go test -count=1 -v -run '$(VIRTUAL)' ./cluster ./node/upstream/health >bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@BURST=10x100/0,10x1000/0,10x5000/0,10x5000/5 go test -count=1 -v -timeout 30m -run BackendFailuresReach ./cmd/pyserve >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@SERVICE=30x10000 go test -count=1 -v -timeout 30m -run ChangingService ./cmd/pyserve >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@CLUSTER_SIZE=128 go test -count=1 -v -timeout 30m -run LossCauses ./cluster >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@sed -n 's/^ *[a-z_]*_test\.go:[0-9]*: //p' bin/virtual.out
	go run ./e2e/bench/scale -only 'outage|leave' -markdown bin/cluster.md $(CLUSTER)
