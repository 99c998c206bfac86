# A clone needs only Go and make; `make help` lists the targets.

# The tag without its "v", or NEXT-dev+COMMIT. Without git it is empty, and cmd/internal/release determines it. The length of the
# commit hash is fixed, so that all clones build identical packages.
TAG     := $(shell git describe --tags --exact-match --match 'v*' --dirty=+dirty 2>/dev/null)
COMMIT  := $(shell git describe --always --exclude '*' --abbrev=12 --dirty=.dirty 2>/dev/null)
VERSION ?= $(or $(TAG:v%=%),$(if $(COMMIT),$(shell cat cmd/internal/release/next.txt)-dev+$(COMMIT)))
LDFLAGS := -s -w -X main.version=$(VERSION)
TOOL    := go tool -modfile=tools.mod
GOTEST  ?= go test
FUZZTIME ?= 30s
SOAK    ?= 5m
BENCH   ?= .
COUNT   ?= 6
TESTS   ?= ./node/... ./control/... ./cluster/...
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
CHAOS   ?= 8m
RUNS    ?= 2000
# Tests of many nodes in virtual time, which log durations and traffic.
VIRTUAL := LargeCluster|ProbesOfABackend|KilledBackend

.DEFAULT_GOAL := help

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build: ## build bin/pyserve and bin/pyservectl
	CGO_ENABLED=0 go build -trimpath -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...

.PHONY: package
package: ## archives and packages of a release for PLATFORMS (Linux and macOS), with checksums, in bin/package
	VERSION='$(VERSION)' sh cmd/internal/packaging/build $(PLATFORMS)

.PHONY: image
image: ## a container image for Linux, amd64 and arm64, as an OCI layout in bin/image
	VERSION='$(VERSION)' sh cmd/internal/packaging/build-image amd64 arm64

.PHONY: docs
docs: ## the manual as web pages in bin/docs; it fails for links that lead nowhere
	go run cmd/internal/manual/site/run.go -out bin/docs

.PHONY: up
up: build ## the main job: a control, three nodes, demo backends, all on this machine; Ctrl-C stops it
	@exec bin/pyserve up

# Property tests try the same examples in every run, so a failure comes from the change. A plain `go test` tries new ones.
test test-long test-race stress jitter: export RAPID_SEED = 1
# Most tests wait more than they compute, so more run at once than two cores suggest. ./e2e takes longest and starts first.
PARALLEL := -p 4 -parallel 6
# For the race detector: all packages but the two large parsers, which have no goroutines, and those that test binaries.
CONCURRENT = $(shell go list ./... | grep -vE '/config$$|/node/wire/http1$$|/e2e')

.PHONY: test
test: ## every package and the main end-to-end scenarios; needs only Go
	$(GOTEST) $(PARALLEL) -short ./e2e ./...

.PHONY: test-all
test-all: test test-long test-race ## all three tiers; .ci/install installs what they need

.PHONY: test-long
test-long: ## also old releases, network namespaces, the browser, external tools and large simulations
	$(GOTEST) $(PARALLEL) -timeout 30m ./e2e ./...

.PHONY: test-race
test-race: ## the short tests with the race detector; needs a C compiler
	$(GOTEST) $(PARALLEL) -timeout 30m -short -race $(CONCURRENT)

.PHONY: stress
stress: ## the short tests COUNT (6) times in random order, to find flaky tests
	$(GOTEST) $(PARALLEL) -timeout 2h -short -shuffle=on -count=$(COUNT) ./e2e ./...

.PHONY: jitter
jitter: ## the short tests of TESTS="-run RE ./node" COUNT times, with random delays between goroutines; Linux only
	go run e2e/jitter/run.go -out bin/jitter
	GOFLAGS="$$(go env GOFLAGS) -overlay=$(CURDIR)/bin/jitter/overlay.json" \
		$(GOTEST) -p 16 -parallel 6 -timeout 2h -vet=off -short -count=$(COUNT) $(TESTS)

.PHONY: e2e
e2e: ## all tests of the built binaries, without the test cache
	$(GOTEST) $(PARALLEL) -timeout 30m -count=1 ./e2e

.PHONY: soak
soak: ## SOAK (5m) of everything at once: all traffic, clients that break off, dying backends, an apply a second; then overload within 512 MiB
	SOAK=$(SOAK) go test -count=1 -v -timeout 0 -run '^TestSoak' ./e2e

.PHONY: convert-differential
convert-differential: ## RUNS (2000) generated configs per dialect, converted and compared with nginx, HAProxy, Caddy and Traefik
	CONVERT_CONFIGS=$(RUNS) go test -count=1 -v -timeout 1h -run TestDifferential ./e2e/convert

.PHONY: catalog-peers
catalog-peers: ## discovery under load with real consul, etcd, kube-apiserver, kube-controller-manager and kubectl; needs root
	go test -c -o bin/e2e.test ./e2e && go build ./cmd/...
	cd e2e && CATALOG_PEERS=1 unshare -n sh -c 'ip link set lo up && ip address add 10.99.0.1/24 dev lo && \
		../bin/e2e.test -test.v -test.run ^TestCatalogPeers'

.PHONY: h2spec
h2spec: ## HTTP/2 by the book, over TLS and with prior knowledge; part of `make test-long`
	go test -count=1 -v -run TestSpecification ./node/downstream/http2conn

.PHONY: lint
lint: ## gofmt, vet, staticcheck, buf and actionlint
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); if [ -n "$$unformatted" ]; then echo "not gofmt-ed:"; echo "$$unformatted"; exit 1; fi
	go vet ./...
	$(TOOL) staticcheck ./...
	$(TOOL) buf lint
	$(TOOL) actionlint

.PHONY: generate
generate: ## make the Go code of the .proto files, the tables of docs/config.md with its schema, and those of docs/monitoring/metrics.md and docs/access-log.md
	$(TOOL) buf generate
	go test -count=1 -run 'TestReference|TestSchemaFile' ./config -update
	go test -count=1 -run TestReferenceOfMetrics ./cmd/pyserve -update
	go test -count=1 -run TestReferenceHasEveryField ./node/telemetry/accesslog -update

.PHONY: verify
verify: docs ## generated code is current, messages are compatible with the releases, go.mod is tidy, links work
	@sh .ci/verify

.PHONY: fuzz
fuzz: ## every fuzz test for FUZZTIME (30s) each
	@sh .ci/fuzz $(FUZZTIME)

.PHONY: bench
bench: ## the benchmarks, COUNT (6) times each, summed up by benchstat
	@out=$$(mktemp); trap 'rm -f "$$out"' EXIT; \
	go test -run '^$$' -bench '$(BENCH)' -benchmem -count $(COUNT) $$(go list ./... | grep -v /e2e) | tee "$$out"; \
	$(TOOL) benchstat "$$out"

.PHONY: bench-peers
bench-peers: ## other proxies beside a node, tables to bin/peers.md; PEERS="-rounds 5" are flags
	@mkdir -p bin
	go run ./e2e/bench/peers -markdown bin/peers.md $(PEERS)

.PHONY: chaos
chaos: ## kill and cut off leaders of the store for CHAOS (8m: 200 of them) and check that no write is lost or done twice
	PYSERVE_STORE_CHAOS=$(CHAOS) go test -count=1 -timeout 2h -v -run TestNoWriteIsLostOrDoneTwice ./control/store

.PHONY: evidence
evidence: ## RUNS (2000) simulated rollouts of each kind: false alarms, and how fast a broken revision is found
	EVIDENCE_RUNS=$(RUNS) go test -count=1 -v -timeout 1h -run TestSimulatedRollouts ./control/deploy/waves/evidence

.PHONY: rollouts
rollouts: ## broken and harmless revisions in waves on 20 nodes: requests harmed, time, mistakes; table to bin/rollouts.md; ROLLOUTS="-harmless 10" are flags
	@mkdir -p bin
	go run ./e2e/bench/rollouts -markdown bin/rollouts.md $(ROLLOUTS)

.PHONY: bench-control
bench-control: ## control under a thousand node streams: applies, restarts, swaps; tables to bin/scale.md; SCALE="-short" are flags
	@mkdir -p bin
	go run ./e2e/bench/scale -only 'apply|reconnect|swap|failover' -markdown bin/scale.md $(SCALE)

.PHONY: churn
churn: ## 50 nodes come and go for ten minutes, while revisions are applied; tables to bin/churn.md; CHURN="-churn 1m" are flags
	@mkdir -p bin
	go run ./e2e/bench/scale -only churn -markdown bin/churn.md $(CHURN)

.PHONY: bench-cluster
bench-cluster: ## members, health checks and drains of many nodes, in virtual time and real; tables to bin/cluster.md; CLUSTER="-rounds 3" are flags
	@mkdir -p bin
	@go test -count=1 -v -run '$(VIRTUAL)' ./cluster ./node/upstream/health >bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@BURST=10x100/0,10x1000/0,10x5000/0,10x5000/5 go test -count=1 -v -timeout 30m -run BackendFailuresReach ./cmd/pyserve >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@CLUSTER_SIZE=128 go test -count=1 -v -timeout 30m -run LossCauses ./cluster >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@sed -n 's/^ *[a-z_]*_test\.go:[0-9]*: //p' bin/virtual.out
	go run ./e2e/bench/scale -only 'outage|leave' -markdown bin/cluster.md $(CLUSTER)
