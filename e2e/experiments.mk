# Benchmarks and long experiments. The Makefile includes this file; CI runs none of its targets.

SOAK     ?= 5m
BENCH    ?= .
CHAOS    ?= 8m
RUNS     ?= 2000
GATEWAYS ?= pyserve traefik
# Tests of many nodes in virtual time, which log durations and traffic.
VIRTUAL  := LargeCluster|ProbesOfABackend|KilledBackend

##@ Benchmarks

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

.PHONY: bench-gateway
bench-gateway: ## benchmark GATEWAYS (pyserve traefik) into bin/gateway.md; flags: GATEWAY="-rows scale -routes 1000"
	sh control/gateway/lab/install-tools $(if $(filter traefik,$(GATEWAYS)),traefik:traefik=3.7.1)
	@mkdir -p bin && rm -f bin/gateway.md
	for gateway in $(GATEWAYS); do \
		CI=true $(GATEWAY_TEST) -v -run '^$$' -bench '^BenchmarkGateway$$' -benchtime 1x ./e2e \
			-args -gateway $$gateway -markdown '$(CURDIR)/bin/gateway.md' $(GATEWAY) || exit; \
	done
	@cat bin/gateway.md

.PHONY: bench-control
bench-control: ## benchmark a control node with 1,000 nodes into bin/scale.md; flags: SCALE="-short"
	@mkdir -p bin
	go run ./e2e/bench/scale -only 'apply|reconnect|swap|failover|endpoints' -markdown bin/scale.md $(SCALE)

.PHONY: bench-cluster
bench-cluster: ## benchmark gossip, health checks and drains into bin/cluster.md; flags: CLUSTER="-rounds 3"
	@mkdir -p bin
	@go test -count=1 -v -run '$(VIRTUAL)' ./cluster ./node/upstream/health >bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@BURST=10x100/0,10x1000/0,10x5000/0,10x5000/5 go test -count=1 -v -timeout 30m -run BackendFailuresReach ./cmd/pyserve >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@SERVICE=30x10000 go test -count=1 -v -timeout 30m -run ChangingService ./cmd/pyserve >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@CLUSTER_SIZE=128 go test -count=1 -v -timeout 30m -run LossCauses ./cluster >>bin/virtual.out || { cat bin/virtual.out; exit 1; }
	@sed -n 's/^ *[a-z_]*_test\.go:[0-9]*: //p' bin/virtual.out
	go run ./e2e/bench/scale -only 'outage|leave' -markdown bin/cluster.md $(CLUSTER)

.PHONY: bench-cache
bench-cache: ## the cache at scale: 1,000 concurrent misses, a purge of 100 nodes, memory under a scan; one part: PART=misses, scan or purge
	PYSERVE_CACHE_SCALE=1 go test -count=1 -v -run 'TestCacheAtScale/$(PART)' ./e2e

.PHONY: churn
churn: ## measure node churn during applies into bin/churn.md; flags: CHURN="-churn 1m"
	@mkdir -p bin
	go run ./e2e/bench/scale -only churn -markdown bin/churn.md $(CHURN)

.PHONY: rollouts
rollouts: ## measure rollouts on 20 nodes into bin/rollouts.md; flags: ROLLOUTS="-harmless 10", -safe or -deploys
	@mkdir -p bin
	go run ./e2e/bench/rollouts -markdown bin/rollouts.md $(ROLLOUTS)

##@ Experiments

.PHONY: soak
soak: ## run mixed traffic with failures and applies for SOAK (5m), then an overload in 512 MiB
	SOAK=$(SOAK) go test -count=1 -v -timeout 0 -run '^TestSoak' ./e2e

.PHONY: chaos
chaos: ## kill and partition store leaders for CHAOS (8m) of virtual time, checking for lost or duplicated writes
	PYSERVE_STORE_CHAOS=$(CHAOS) go test -count=1 -timeout 2h -v -run TestNoWriteIsLostOrDoneTwice ./control/store

.PHONY: faults
faults: ## move, replace and cut off control nodes for 1,000 seeds, checking for lost changes
	PYSERVE_FAULT_SEEDS=1000 go test -count=1 -timeout 2h -run '^TestFaultsLoseNothing$$' ./control/api

.PHONY: evidence
evidence: ## simulate RUNS (2000) rollouts of each kind, measuring false alarms and detection time
	EVIDENCE_RUNS=$(RUNS) go test -count=1 -v -timeout 1h -run TestSimulatedRollouts ./control/judge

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

.PHONY: test-docker
test-docker: ## containers on two real Docker hosts in network namespaces; needs root, dockerd and a static busybox
	REAL_DOCKER=1 go test -count=1 -v -run '^TestRealDocker$$' ./e2e

.PHONY: catalog-peers
catalog-peers: ## discovery under load with real consul, etcd, kube-apiserver, kube-controller-manager and kubectl; needs root
	go test -c -o bin/e2e.test ./e2e && go build ./cmd/...
	cd e2e && CATALOG_PEERS=1 unshare -n sh -c 'ip link set lo up && ip address add 10.99.0.1/24 dev lo && \
		../bin/e2e.test -test.v -test.run ^TestCatalogPeers'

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

.PHONY: h2spec
h2spec: ## run the HTTP/2 conformance tests; part of test-long
	go test -count=1 -v -run TestSpecification ./node/downstream/http2conn

.PHONY: cache-tests
cache-tests: build ## the public HTTP cache tests against a node; needs Node.js, and installs them from npm into bin/cache-tests
	npm install --prefix bin/cache-tests --no-audit --no-fund --ignore-scripts http-cache-tests@0.4.5
	node e2e/cachetests/run.mjs bin/pyserve bin/cache-tests/node_modules/http-cache-tests
