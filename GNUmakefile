# Rocketcycle. `make help` lists the targets.

BIN := build/bin
GO ?= go
# For bench: -quick, -workloads trade,hot, -brokers kafka, …; see docs/performance.md.
BENCHFLAGS ?=

.DEFAULT_GOAL := build

.PHONY: help
help: ## list the targets
	@awk -F':.*## ' '/^[a-z][a-zA-Z0-9_-]*:.*## / {printf "  %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: ## build rpg, shop, rkcy and protoc-gen-rkcy in build/bin
	@mkdir -p $(BIN)
	$(GO) build -o $(BIN)/ ./examples/rpg ./examples/shop ./cmd/...

.PHONY: run
run: build ## run the rpg example with its own Kafka-compatible broker and PostgreSQL
	$(BIN)/rpg run --embedded

.PHONY: shop
shop: build ## run the shop example, with a payment provider and a mail service that fail on request
	$(BIN)/shop partners & trap "kill $$!" EXIT; $(BIN)/shop run --embedded

.PHONY: test
test: lint verify ## before each push: lint, generated code, every package once, and some of it on Apache Kafka where there is Java
	$(GO) build -C test -o ../build/tools/testrun ./run
	build/tools/testrun

SLICE ?= all

.PHONY: test-all
test-all: ## everything that takes longer, in slices; SLICE=kafka-core for one, SLICE=list for their names
	$(GO) build -C test -o ../build/tools/testrun ./run
	build/tools/testrun $(SLICE)

.PHONY: simulate
simulate: ## the deterministic simulation, 10,000 seeds
	$(GO) test ./internal/processor -run 'TestSimulation$$' -sim.seeds=10000 -v -timeout 30m

DURATION ?= 5m
SEED ?=

.PHONY: check-isolation
check-isolation: ## the isolation checker against running processors, for DURATION (5m), with SEED
	$(GO) test -C test ./isolation -run 'TestWorkload$$|TestMissingHoldsAreFound$$' -v -timeout 0 -duration $(DURATION) $(if $(SEED),-seed $(SEED))

FUZZTIME ?= 20s
FUZZ ?=

.PHONY: fuzz
fuzz: ## every fuzz target for FUZZTIME (20s); FUZZ=Restore for those with that in their name
	./test/integration/fuzz.sh $(FUZZTIME) $(FUZZ)

.PHONY: chaos
chaos: ## the fault suite on three Apache Kafka brokers (or BROKER=embedded) and PostgreSQL, with SEED and SEEDS; CHAOSFLAGS='-run TestChaos/zombie' for one, see docs/faults.md
	RKCY_CHAOS=$(or $(BROKER),all) $(GO) test -C test ./faults -run 'TestChaos$$' -v -count=1 -vet=off -ldflags=-w -timeout $(or $(SEEDS),1)h $(if $(SEED),-seed $(SEED)) $(if $(SEEDS),-seeds $(SEEDS)) $(CHAOSFLAGS)

.PHONY: chaos-short
chaos-short: ## one seed of the fault suite's leaders scenario, which every CI run includes
	$(MAKE) chaos CHAOSFLAGS='-run TestChaos/leaders -duration 0'

SOAK ?= 15m

.PHONY: soak
soak: ## a platform under steady load for SOAK (15m): memory, goroutines and open files must stay level
	RKCY_CHAOS=all $(GO) test -C test ./faults -run 'TestChaos$$/^soak$$' -v -count=1 -timeout 0 -soak $(SOAK) $(if $(SEED),-seed $(SEED)) $(CHAOSFLAGS)

.PHONY: bench
bench: ## measure the example beside hand-written baselines, on Apache Kafka and on the embedded broker
	$(GO) build -C test -o ../$(BIN)/bench ./bench
	$(BIN)/bench $(BENCHFLAGS)

.PHONY: bench-compare
bench-compare: ## set the ratios of the last "make bench" against the recorded ones; fail if one is worse
	$(GO) build -C test -o ../$(BIN)/bench ./bench
	$(BIN)/bench compare

.PHONY: portal-screenshots
portal-screenshots: ## take the pictures of the portal in docs/portal again, in Chromium
	$(GO) test -C test ./portal -run 'TestPages|TestRoles|TestTheSwordIsGone' -count=1 -timeout 10m -screenshots $(CURDIR)/docs/portal

.PHONY: generate
generate: ## generate code from the .proto files
	$(GO) run ./internal/tool/protogen all

.PHONY: verify
verify: ## fail if generated code is stale
	$(GO) run ./internal/tool/protogen verify

.PHONY: lint
lint: ## golangci-lint with the pinned version
	$(GO) build -C tools -o ../build/tools/golangci-lint github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	build/tools/golangci-lint run --allow-parallel-runners ./...
	cd test && ../build/tools/golangci-lint run --allow-parallel-runners ./...

.PHONY: vuln
vuln: ## known faults of dependencies that are called (govulncheck), by the pinned database; VULNDB=latest for the newest, GOVULNDB=URL for another
	$(GO) build -C tools -o ../build/tools/govulncheck golang.org/x/vuln/cmd/govulncheck
	$(GO) build -C test -o ../build/tools/vulndb ./vulndb
	$(if $(GOVULNDB),,build/tools/vulndb $(if $(VULNDB),-version $(VULNDB)) make build/vulndb)
	build/tools/vulndb check build/tools/govulncheck $(or $(GOVULNDB),file://$(CURDIR)/build/vulndb) ./...

.PHONY: check-docker
check-docker: ## the Dockerfiles, compose file and alert rules, by their own tools; needs no docker
	./docker/check.sh

.PHONY: check-deploy
check-deploy: build ## manifests and units of deploy/, against schemas, by systemd-analyze and by the program; needs no cluster
	./deploy/check.sh

.PHONY: check-openapi
check-openapi: ## the OpenAPI document, and a client in Python that is generated from it, against a running platform
	$(GO) test -C test ./openapiclient -v -count=1

.PHONY: kafka
kafka: ## start a local Apache Kafka from its jars (needs a JDK 17 and Maven)
	$(GO) run ./internal/dev/devbroker/cmd kafka start

.PHONY: kafka-stop
kafka-stop: ## stop it
	$(GO) run ./internal/dev/devbroker/cmd kafka stop

.PHONY: clean
clean: ## remove what was built
	rm -rf build
