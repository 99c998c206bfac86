# A clone needs only Go and make; `make help` lists the targets. A line that begins with ##@ starts
# a group in that list.

# The tag without its "v", or NEXT-dev+COMMIT. Without git it is empty, and cmd/internal/release
# determines it. The length of the commit hash is fixed, so that all clones build identical packages.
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
COUNT   ?= 6
TESTS   ?= ./node/... ./control/... ./cluster/...
LONG    ?= ./...
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64

# These targets compile each package once and share the result. Profile-guided optimization (PGO)
# would compile everything a second time, and take three times as long.
SHARED := up test test-long test-race test-gateway test-packages test-apps precompile stress jitter e2e \
	lint lint-darwin verify generate gateway-conformance gateway-lab bench-gateway
$(SHARED): export GOFLAGS := $(shell go env GOFLAGS) -trimpath -pgo=off -gcflags=all=-dwarf=false
$(filter-out test-race,$(SHARED)): export CGO_ENABLED = 0
# The compiler, the linker and the tests spend much of their time on garbage collection.
$(filter-out bench-gateway,$(SHARED)) test-pgo: export GOGC = 300
# Property tests try the same examples in every run, so a failure comes from the change. A plain
# `go test` tries new ones.
test test-long test-race test-gateway stress jitter: export RAPID_SEED = 1
# Most tests wait more than they compute, so more run at once than two cores suggest.
PARALLEL := -p 4 -parallel 6 -vet=off

.DEFAULT_GOAL := help

##@ Daily work

.PHONY: up
up: ## build quickly, without PGO, and run a local demo cluster; Ctrl-C stops it
	@echo 'Building bin/pyserve and bin/pyservectl. The first build takes a few minutes.'
	@go build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/pyserve ./cmd/pyservectl
	@unset GOGC; exec bin/pyserve up

.PHONY: test
test: ## run the unit tests and the main end-to-end journeys; needs only Go
	$(GOTEST) $(PARALLEL) -short ./...

.PHONY: build
build: ## build bin/pyserve and bin/pyservectl for production, with PGO
	CGO_ENABLED=0 go build -trimpath -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...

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
	go -C control/gateway test -count=1 -run TestReference ./nginx -update
	go test -count=1 -run TestReferenceHasEveryField ./node/telemetry/accesslog -update

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { printf "%s%s:\n", n++ ? "\n" : "", substr($$0, 5) } \
		/^[a-z0-9-]+:.*## / { printf "  make %-21s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ More tests and checks; CI runs most of them

.PHONY: test-all
test-all: test test-long test-race test-gateway ## run test, test-long, test-race and test-gateway; .ci/install installs their tools

.PHONY: test-long
test-long: ## also test earlier releases, network namespaces, the browser, external tools and large simulations
	$(GOTEST) $(PARALLEL) -timeout 30m ./e2e $(LONG)

# The two large parsers have no goroutines of their own, and the other exceptions test binaries.
CONCURRENT = $(shell sh .ci/affected race | grep -vE '/config$$|/node/wire/http1$$|/e2e|/differential$$')

# The arithmetic of signatures and key exchanges is slow with the detector, and has no goroutines.
RACE := -race $(foreach package,bigmod edwards25519/... mlkem nistec/..., \
	'-gcflags=crypto/internal/fips140/$(package)=-race=false -dwarf=false')

.PHONY: test-race
test-race: ## run the short tests with the race detector; needs a C compiler
	$(GOTEST) $(PARALLEL) -timeout 30m -short $(RACE) $(CONCURRENT)
	go -C control/gateway test -vet=off -short $(RACE) ./controlplane

GATEWAY_TEST := go -C control/gateway test -vet=off -ldflags=-w -count=1 -timeout 20m -parallel 8

.PHONY: test-gateway
test-gateway: ## test the Kubernetes controller, also in a lab with the conformance suite; needs root and micromamba
	sh control/gateway/lab/install-tools
	$(GATEWAY_TEST) ./...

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

.PHONY: test-apps
test-apps: ## take the manual's configs through a first week with Gitea, Django and Vite; needs micromamba and Chromium
	sh e2e/apps/install-tools
	PATH="$(CURDIR)/bin/apps/bin:$$PATH" PYSERVE_APPS=1 $(GOTEST) -vet=off -count=1 -v -run '^TestApps' ./e2e

.PHONY: e2e
e2e: ## run all end-to-end tests, bypassing the test cache
	$(GOTEST) $(PARALLEL) -timeout 30m -count=1 ./e2e

# vet needs the compiled dependencies, which are ready sooner without optimizations.
.PHONY: lint-darwin
lint-darwin: ## check that the programs and their tests compile for macOS
	GOOS=darwin GOARCH=arm64 go vet -gcflags='all=-N -l -dwarf=false' ./...

.PHONY: lint-js
lint-js: $(JSTOOLS)/node_modules ## run ESLint and tsc on the dashboard's JavaScript, except files marked @ts-nocheck; needs Node.js
	$(JSTOOLS)/node_modules/.bin/eslint --config $(JSTOOLS)/eslint.config.js --max-warnings 0 \
		$$(grep -rL --include='*.js' '^// @ts-nocheck' cmd/internal/dashboard/static)
	$(JSTOOLS)/node_modules/.bin/tsc --checkJs --project $(JSTOOLS)

.PHONY: verify
verify: docs lint-js ## check generated code, protobuf compatibility, go.mod, the website build and JavaScript
	@sh .ci/verify $(MODULES)

# go list compiles the tests without linking them.
.PHONY: precompile
precompile: ## fill the build cache for test-gateway and test-race
	go -C control/gateway list -export -test ./... >/dev/null
	CGO_ENABLED=1 go list -export -test $(RACE) $(CONCURRENT) >/dev/null

##@ Finding rare bugs

.PHONY: stress
stress: ## run the short tests COUNT (6) times in random order, to find flaky tests
	$(GOTEST) $(PARALLEL) -timeout 2h -short -shuffle=on -count=$(COUNT) ./...

.PHONY: jitter
jitter: ## run the short tests of TESTS="-run RE ./node" COUNT times with random scheduling delays; Linux only
	go run e2e/jitter/run.go -out bin/jitter
	GOFLAGS="$$(go env GOFLAGS) -overlay=$(CURDIR)/bin/jitter/overlay.json" \
		$(GOTEST) -p 16 -parallel 6 -timeout 2h -vet=off -short -count=$(COUNT) $(TESTS)

.PHONY: fuzz
fuzz: ## run each fuzz test for FUZZTIME (30s)
	@sh .ci/fuzz $(FUZZTIME)

##@ Releases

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

include e2e/experiments.mk
