# Rocketcycle. `make help` lists the targets.

BIN := build/bin
GO ?= go
# Flags for bench, such as -quick or -workloads trades,sale, and for gameday, such as -duration 2m; see docs/performance.md.
BENCHFLAGS ?=
# The workloads of meter, or none for all, and its flags, such as -top 30 or -record; see CONTRIBUTING.md.
WORKLOADS ?=
METERFLAGS ?=

.DEFAULT_GOAL := build

.PHONY: help
help: ## list the targets
	@awk -F':.*## ' '/^[a-z][a-zA-Z0-9_-]*:.*## / {printf "  %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# pages builds the web pages of the given examples. A failure is fatal only in continuous integration.
pages = GO=$(GO) tools/typescript.sh build $(1) || { echo "the web pages were not built; nothing else needs them" >&2; test -z "$$CI"; }

.PHONY: build
build: ## build the examples, rkcy and protoc-gen-rkcy in build/bin; the web pages need Node.js
	@mkdir -p $(BIN)
	@$(call pages,rpg exchange)
	$(GO) build -o $(BIN)/ ./examples/exchange ./examples/rpg ./examples/shop ./examples/tpcc ./cmd/...

.PHONY: build-rpg build-shop build-exchange
build-rpg build-shop build-exchange: build-%:
	@test -e $(BIN)/$* || echo "The first build downloads and compiles the dependencies, which takes a few minutes."
	@$(if $(wildcard examples/$*/web),$(call pages,$*))
	$(GO) build -o $(BIN)/ ./examples/$*

.PHONY: run
run: build-rpg ## run the rpg example with its own Kafka-compatible broker and PostgreSQL
	$(BIN)/rpg run --embedded

.PHONY: shop
shop: build-shop ## run the shop example, with a fake payment provider and mail service
	@$(BIN)/shop partners & trap "kill $$! 2>/dev/null" EXIT; $(BIN)/shop run --embedded

.PHONY: exchange
exchange: build-exchange ## run the exchange example, with bots that trade
	@$(BIN)/exchange bots & trap "kill $$! 2>/dev/null" EXIT; $(BIN)/exchange run --embedded

.PHONY: testrun
testrun:
	$(GO) build -C test -ldflags=-s -o ../build/tools/testrun ./cmd/run

.PHONY: test
test: testrun ## test core, storage and edge, the simulation, and a trade through real processes
	build/tools/testrun

.PHONY: check-sources
check-sources: lint verify
	GO=$(GO) tools/typescript.sh test

.PHONY: check
check: check-sources testrun ## run what "make test" leaves out: lint, generated code, TypeScript, the other packages, programs, browsers, the race detector, Apache Kafka
	build/tools/testrun check

.PHONY: gate
gate: ## run what continuous integration runs: build, test, check, the meter, upgrades, 1,000 simulated seeds, and short scenarios on three brokers
	CI=true $(MAKE) build
	CI=true $(MAKE) check-sources testrun
	$(MAKE) meter WORKLOADS= METERFLAGS=-check
	CI=true build/tools/testrun gate

SLICE ?= all

.PHONY: test-all
test-all: testrun ## run the full suite; SLICE=kafka-core runs one slice, SLICE=list lists them
	build/tools/testrun $(SLICE)

FUZZTIME ?= 20s
FUZZ ?=

.PHONY: fuzz
fuzz: ## run each fuzz target for FUZZTIME (20s); FUZZ=Restore selects targets by name
	tools/fuzz.sh $(FUZZTIME) $(FUZZ)

.PHONY: chaos
chaos: ## run the fault suite on three Apache Kafka brokers (or BROKER=embedded); CHAOSFLAGS='-run TestChaos/zombie' selects a scenario; see docs/faults.md for SEED and SEEDS
	RKCY_CHAOS=$(or $(BROKER),all) $(GO) test -C test ./faults -run 'TestChaos$$' -v -count=1 -vet=off -ldflags=-w -timeout $(or $(SEEDS),1)h $(if $(SEED),-seed $(SEED)) $(if $(SEEDS),-seeds $(SEEDS)) $(CHAOSFLAGS)

SOAK ?= 15m

.PHONY: soak
soak: ## inject random faults into a platform on three Apache Kafka brokers for SOAK (15m), and check every invariant; SEED repeats a schedule
	RKCY_CHAOS=all $(GO) test -C test ./faults -run 'TestChaos$$/^soak$$' -v -count=1 -timeout 0 -soak $(SOAK) $(if $(SEED),-seed $(SEED)) $(CHAOSFLAGS)

.PHONY: meter
meter: ## count the instructions of a transaction (needs valgrind); WORKLOADS='hot order' selects, METERFLAGS='-top 30' lists functions
	@$(GO) build -C test -ldflags=-w -o ../build/tools/meter ./cmd/meter
	@build/tools/meter $(METERFLAGS) $(WORKLOADS)

.PHONY: bench
bench: ## benchmark deployments on Apache Kafka against handwritten baselines
	$(GO) build -C test -o ../$(BIN)/bench ./cmd/bench
	$(BIN)/bench $(BENCHFLAGS)

.PHONY: gameday
gameday: ## kill a processor and two brokers in turn, freeze a host, stop PostgreSQL and roll out a release under ten minutes of load; audit it and draw a chart
	$(GO) build -C test -o ../$(BIN)/bench ./cmd/bench
	$(BIN)/bench gameday $(BENCHFLAGS)

.PHONY: exchange-screenshot
exchange-screenshot: ## regenerate the picture of the exchange in the README (needs Chromium and pngquant)
	$(GO) test -C test ./examples -run TestBrowserTradesOnExchange -count=1 -screenshots $(CURDIR)/examples/exchange
	pngquant --force --strip --nofs --ext .png examples/exchange/screenshot.png

.PHONY: portal-screenshots
portal-screenshots: ## save pictures of the portal in build/portal, and update those in docs/portal (needs Chromium)
	mkdir -p build/portal
	$(GO) test -C test ./operations -run 'TestBrowser(Overview|Pages|Roles)' -count=1 -screenshots $(CURDIR)/build/portal
	cp build/portal/overview.png build/portal/transaction.png docs/portal

.PHONY: docs
docs: ## build the documentation site in build/site; fails on a broken link, or a page that the navigation lacks
	cd tools/site && npm ci --no-audit --no-fund && npx vitepress build

.PHONY: docs-preview
docs-preview: docs ## build the documentation site, and serve it
	cd tools/site && npx vitepress preview

.PHONY: generate
generate: ## generate code from the .proto files
	$(GO) run ./internal/tool/protogen all

.PHONY: verify
verify: ## fail if generated code is stale
	$(GO) run ./internal/tool/protogen verify

.PHONY: lint
lint: ## run the pinned versions of ESLint and golangci-lint
	tools/lint/lint.sh
	$(GO) build -C tools -o ../build/tools/golangci-lint github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	build/tools/golangci-lint run --allow-parallel-runners ./...
	cd test && ../build/tools/golangci-lint run --allow-parallel-runners ./...

.PHONY: vuln
vuln: ## run govulncheck with the pinned database; VULNDB=latest uses the newest, GOVULNDB=URL uses another
	$(GO) build -C tools -o ../build/tools/govulncheck golang.org/x/vuln/cmd/govulncheck
	$(GO) build -C test -o ../build/tools/vulndb ./cmd/vulndb
	$(if $(GOVULNDB),,build/tools/vulndb $(if $(VULNDB),-version $(VULNDB)) make build/vulndb)
	build/tools/vulndb check build/tools/govulncheck $(or $(GOVULNDB),file://$(CURDIR)/build/vulndb) ./...

# The slice "deployment" runs this. It needs neither Docker nor a cluster.
.PHONY: check-deployment
check-deployment: build
	./docker/check.sh
	./deploy/check.sh

.PHONY: check-compose
check-compose: ## test the compose stack, and deploy a new project, in a private container engine; needs root on Debian
	./test/compose/check.sh

.PHONY: kafka
kafka: ## start a local Apache Kafka from its jars (needs JDK 17 and Maven)
	$(GO) build -C test -o ../build/tools/kafka ./cmd/kafka
	build/tools/kafka start

.PHONY: kafka-stop
kafka-stop: ## stop the local Apache Kafka
	$(GO) build -C test -o ../build/tools/kafka ./cmd/kafka
	build/tools/kafka stop

.PHONY: clean
clean: ## remove the build directory
	rm -rf build
