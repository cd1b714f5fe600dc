# Builds, tests and packages Galoo. `make help` lists the targets. Each target installs the tools that it needs.
#
# The demo and the tests use cargo's dev profile. `build`, `bench` and `dist` use the release profile. Build output and
# tools are kept in GALOO_CACHE, and cargo runs in a copy of the checkout there (.ci/mirror), so that all checkouts share
# what has been compiled.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
# Targets run in order: tools before the builds that use them. Cargo is parallel by itself.
.NOTPARALLEL:
MAKEFLAGS += --no-print-directory

export GALOO_CACHE ?= $(HOME)/.cache/galoo
export CARGO_TARGET_DIR ?= $(GALOO_CACHE)/target
export CARGO_TERM_COLOR ?= never

# The interpreter that has DuckDB and the Python clients.
export GALOO_PYTHON ?= $(GALOO_CACHE)/venv/bin/python
export GALOO_JDBC_JAR ?= $(GALOO_CACHE)/jars/postgresql.jar

# .ci/setup installs Node.js, Go, Java and CMake here if the system's are missing or too old.
TOOLCHAINS := $(GALOO_CACHE)/toolchains
export PATH := $(TOOLCHAINS)/node/bin:$(TOOLCHAINS)/go/bin:$(TOOLCHAINS)/java/bin:$(TOOLCHAINS)/cmake/bin:$(PATH)

# For those who edit the code: rebuilds take a fraction of the time, and backtraces have line numbers. The first build
# takes longer. Dependencies are compiled in the same way with and without it.
ifneq ($(filter-out 0,$(GALOO_INCREMENTAL)),)
export CARGO_PROFILE_DEV_INCREMENTAL := true
export CARGO_PROFILE_DEV_CODEGEN_UNITS := 256
export CARGO_PROFILE_DEV_DEBUG := line-tables-only
endif

# SEED=number replays a test run.
ifdef SEED
export GALOO_SEED := $(SEED)
endif

# --workspace gives every command the same dependency features, so that no dependency is compiled twice.
CARGO_FLAGS := --workspace --locked
# Development builds may link a prebuilt RocksDB. Optimised builds compile it.
ROCKSDB = .ci/rocksdb prebuilt
# .ci/full-tier clears this, because it has its own copy of the sources.
MIRROR := .ci/mirror
CARGO = $(ROCKSDB) $(MIRROR) .ci/cargo
QUIET_CARGO = $(ROCKSDB) $(MIRROR) .ci/quiet-cargo
NEXTEST = $(ROCKSDB) $(MIRROR) .ci/nextest
DEV_DIR := $(CARGO_TARGET_DIR)/debug
TUNING_DIR := $(CARGO_TARGET_DIR)/tuning
RELEASE_DIR := $(CARGO_TARGET_DIR)/release

# Expands to a non-empty string if the variable named $(1) is set and is not 0.
enabled = $(filter-out 0,$($(1)))

.PHONY: help setup dev-binary demo tuning build dist sdks check lint rustdoc unit doctest test test-full bench clean
.PHONY: console docs jepsen chaos known-bugs crash-points sim fuzz

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# Installs the tools of one level of .ci/setup.
prepare-%:
	@.ci/phase 'install the tools: $*' .ci/setup $*

setup: prepare-$(or $(LEVEL),test) ## install tools ahead of time; LEVEL=build, chaos, sdks, check, test (default), releases, full, bench or dist

# Places the binary from directory $(1) at bin/galoo without copying it. A hard link is preferred, because a later build
# in the shared target directory does not change it.
link_binary = mkdir -p bin && rm -f bin/galoo && \
	{ ln "$(1)/galoo" bin/galoo 2>/dev/null || ln -s "$$(realpath "$(1)/galoo")" bin/galoo; }

dev-binary: prepare-build
	@.ci/phase 'build bin/galoo for development' $(QUIET_CARGO) build $(CARGO_FLAGS) --bin galoo
	@$(call link_binary,$(DEV_DIR))

demo: EVENTS ?= $(if $(DATA),,300000)
demo: dev-binary ## run three nodes through a load and a crash; DATA=file or EVENTS=300000; ONCE=1 exits at the end
	@bin/galoo demo $(if $(DATA),--data "$(DATA)") $(if $(EVENTS),--events $(EVENTS)) $(if $(call enabled,ONCE),--once)

example-trade: ## run a Flask trade engine on Galoo's Kafka and Redis ports; GALOO_BIN=file skips the build
example-hosts: ## the same for a store whose purchases are analysed by internet provider
example-shop: ## the same for a sword shop with guilds

.PHONY: example-trade example-hosts example-shop
example-trade example-hosts example-shop: example-%: $(if $(GALOO_BIN),,dev-binary)
	@.ci/setup flask
	@$(GALOO_PYTHON) examples/drivers/$*.py

.PHONY: example-game
example-game: $(if $(GALOO_BIN),,dev-binary) ## play a whole game on three nodes under kills and splits, and check it
	@.ci/setup python
	@$(GALOO_PYTHON) examples/game/tests/run.py $(or $(GALOO_BIN),bin/galoo) faults

example-pipeline: ## run an analytics example and check its answers; examples/README.md lists the others

ANALYTICS := pipeline churn recommend fraud rewards chat experiment weather schedule dbt lakehouse dashboard
.PHONY: $(ANALYTICS:%=example-%)
example-schedule: EXAMPLE_LEVEL := airflow
example-dbt: EXAMPLE_LEVEL := dbt
example-lakehouse: EXAMPLE_LEVEL := spark
$(ANALYTICS:%=example-%): example-%: $(if $(GALOO_BIN),,dev-binary)
	@.ci/setup $(or $(EXAMPLE_LEVEL),science)
	@$(GALOO_PYTHON) examples/analytics/$*.py

console: ## regenerate console/dist, which the binary embeds
	@.ci/setup node
	console/build

docs: ## build the manual as a static site in dist/docs
	tools/docs/build

tuning: prepare-build ## build bin/galoo for profiling: an optimised request path that rebuilds incrementally
	@.ci/phase 'build bin/galoo for profiling' $(QUIET_CARGO) build $(CARGO_FLAGS) --profile tuning --bin galoo
	@$(call link_binary,$(TUNING_DIR))

# `galoo --version` prints the commit of an optimised build. Other builds leave it out, or each commit would relink them.
OPTIMISED_TARGETS := build bench dist $(if $(call enabled,RELEASE),jepsen crash-points)
$(OPTIMISED_TARGETS): export GALOO_COMMIT ?= $(shell git describe --always --dirty --abbrev=7 --exclude '*' 2>/dev/null)
$(OPTIMISED_TARGETS) tuning $(if $(call enabled,RELEASE),sim fuzz): ROCKSDB = .ci/rocksdb source
build: prepare-build ## build the optimised binary at bin/galoo
	@.ci/phase 'build an optimised bin/galoo' $(QUIET_CARGO) build $(CARGO_FLAGS) --release --bin galoo
	@mkdir -p bin && rm -f bin/galoo && install -m 755 "$(RELEASE_DIR)/galoo" bin/galoo && bin/galoo --version

dist: prepare-dist build ## write a tarball, a Debian package and their checksums to dist/
	deploy/packaging/build bin/galoo dist

sdks: ## write the packages of the SDKs to dist/sdk/; C# needs micromamba or the .NET SDK 8
	@.ci/setup package
	cargo fetch --locked --quiet
	for sdk in python typescript go rust godot cpp; do sdk/$$sdk/package dist/sdk/$$sdk; done
	if .ci/setup dotnet; then sdk/csharp/package dist/sdk/csharp; else echo "make sdks: skipped C#" >&2; fi

check: prepare-check ## check formatting, names and lints, and run the SDKs' unit tests; warnings are errors
	@.ci/phase rustfmt cargo fmt --all --check
	@.ci/phase 'retired words' tools/tidy/retired_words.py
	@.ci/phase 'format tests' tools/tidy/format_tests.py
	@.ci/phase version tools/release/sync_version.py --check
	@.ci/phase 'ruff, mypy and shellcheck' .ci/lint-scripts
	@for part in sdk/python sdk/typescript sdk/go console jepsen/porcupine tools/bench/loadgen \
		server/tests/redis/libraries/asynq server/tests/redis/libraries/redsync; do \
		.ci/phase $$part $$part/check; \
	done
	@.ci/phase clippy $(QUIET_CARGO) clippy $(CARGO_FLAGS) --all-targets -- -D warnings

rustdoc: prepare-build ## build the API documentation; warnings are errors
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc $(CARGO_FLAGS) --no-deps --document-private-items

lint: check

# The fault-injection tests load the galoo binary and two preload libraries, and the SDK tests run the Rust conformance
# driver. nextest does not build these for them.
BUILD_TEST_PROGRAMS = .ci/phase 'build the programs' $(QUIET_CARGO) build $(CARGO_FLAGS) --bin galoo --examples
TEST_PACKAGES = $(if $(P),-p $(P) --locked,$(CARGO_FLAGS))

unit: prepare-test ## run some tests; P=galoo-storage selects a crate, T=text filters test names
	@$(if $(filter galoo-jepsen galoo-server,$(or $(P),galoo-jepsen)),$(BUILD_TEST_PROGRAMS))
	@.ci/phase 'build the tests' $(QUIET_CARGO) test $(TEST_PACKAGES) --no-run
	@PROPTEST_RNG_SEED=$${PROPTEST_RNG_SEED:-$(or $(SEED),1)} \
		.ci/phase 'run the tests' $(NEXTEST) default $(TEST_PACKAGES) $(if $(T),--final-status-level slow '$(T)')

# Only the client library has documentation examples.
doctest: prepare-build
	@.ci/phase doctests $(QUIET_CARGO) test -p galoo-client --locked --doc

# The gate always runs every test.
test: override P :=
test: override T :=
test: unit doctest ## run every kind of test with small case counts; with `make check`, this is the gate
	@echo "make test: all tests passed"

# Release 0.4.0, from which the upgrade tests start.
PREVIOUS_RELEASE := fbc1263

# The suites of the full tier. These lists hold the beginnings of test names in server/tests/process and
# jepsen/tests/suite. `guarantees` has every test that no list names.
SUITES := guarantees ecosystem releases
ECOSYSTEM_TESTS := access::real_clients_ backup::backups_go_to_an_object_store clients::copies_and_tables_go_ \
	clients::spark_ cold::cold_segments_go_to_an_s3_store console:: http_api::openapi::generated_clients_ \
	examples::(pipeline|churn|recommend|fraud|rewards|chat|experiment|weather|schedule|dbt|lakehouse|dashboard) \
	kafka::(the_java_|spark_|responses_equal_) kafka_ecosystem:: postgres_tools::adbc_ redis_libraries:: \
	sdks::(every_sdk_|the_csharp_|the_cpp_|the_godot_|the_game_client_|a_page_in_chromium_|released::)
RELEASES_TESTS := compat:: cluster::upgrade:: chaos::upgrade::
KNOWN_BUGS_TESTS := chaos::known_bugs::

# Expands to nextest's filter for the tests whose names begin with one of $(1).
tests_named = ((binary_id(galoo-server::process) | binary_id(galoo-jepsen::suite)) \
	& (none() $(foreach prefix,$(1),| test(/^$(prefix)/))))
FILTER_guarantees = not $(call tests_named,$(ECOSYSTEM_TESTS) $(RELEASES_TESTS) $(KNOWN_BUGS_TESTS))
FILTER_ecosystem = $(call tests_named,$(ECOSYSTEM_TESTS)) - $(FILTER_releases)
FILTER_releases = $(call tests_named,$(RELEASES_TESTS))

# Runs the tests of the filter $(1) in the full tier. With CI=true, a test that lacks a program fails unless $(2) names
# the program.
define run_full_tier
@$(BUILD_TEST_PROGRAMS)
@.ci/phase 'build the tests' $(QUIET_CARGO) test $(CARGO_FLAGS) --no-run
@$(if $(SEED),PROPTEST_RNG_SEED=$(SEED)) GALOO_TEST_TIER=full CI=true GALOO_UNAVAILABLE="$(2)" \
	.ci/phase 'run the tests' $(NEXTEST) full $(CARGO_FLAGS) --run-ignored all --filterset '$(1)'
endef

test-full: ## test a commit with large case counts, or resume that; SUITE=guarantees, ecosystem or releases; COMMIT=HEAD SEED=n
	@.ci/full-tier '$(or $(COMMIT),HEAD)' $(or $(SUITE),$(SUITES))

# .ci/full-tier makes these targets in its clone of the commit.
.PHONY: $(SUITES:%=suite-%) ecosystem-tests
suite-guarantees: prepare-test
	$(call run_full_tier,$(FILTER_guarantees))

suite-ecosystem: ecosystem-tests docs rustdoc

ecosystem-tests: export GALOO_PGTOOLS_PYTHON ?= $(GALOO_CACHE)/pgtools/bin/python
ecosystem-tests: export GALOO_WEED ?= $(GALOO_CACHE)/seaweedfs/bin/weed
ecosystem-tests: export GALOO_GODOT ?= $(GALOO_CACHE)/toolchains/godot/godot
ecosystem-tests: export GALOO_CPP_TOOLS ?= $(GALOO_CACHE)/toolchains/cpp/bin
ecosystem-tests: export GALOO_ICEBERG_JAR ?= $(GALOO_CACHE)/jars/iceberg-spark-runtime.jar
ecosystem-tests: export PATH := $(GALOO_CACHE)/toolchains/dotnet/lib/dotnet:$(PATH)
ecosystem-tests: prepare-full
	$(call run_full_tier,$(FILTER_ecosystem),$${GALOO_UNAVAILABLE-$$(cat "$(GALOO_CACHE)/unavailable")})

# An old release is built before the tests, so as not to starve them.
suite-releases: prepare-releases
	tools/release/build $(PREVIOUS_RELEASE)
	$(call run_full_tier,$(FILTER_releases))

# OPTIONS="--quick" passes options to breadth, stores, growth, sdks, dashboards and soak. OPTIONS=--help lists them.
bench: export GALOO_BENCH_OPTIONS := $(OPTIONS)
bench: prepare-bench build ## run the benchmarks of docs/benchmarks.md; ONLY=name selects some of them
	$(CARGO) build $(CARGO_FLAGS) --release --bins --examples
	$(GALOO_PYTHON) tools/bench/run.py bin/galoo $(RELEASE_DIR)/galoo-bench $(RELEASE_DIR)/galoo-workload \
		$(or $(DATA),$(or $(GALOO_SHARED),.)/data/sc2.ndjson.zst) $(ONLY)

# The fault tests and fuzz share the build of the tests. RELEASE=1 selects the release profile, which suits long runs.
SOAK_FLAGS := $(CARGO_FLAGS) $(if $(call enabled,RELEASE),--release)
SOAK_DIR := $(if $(call enabled,RELEASE),$(RELEASE_DIR),$(DEV_DIR))
CHAOS_SECONDS = $$(($(or $(MINUTES),10) * 60))

JEPSEN_FILES := galoo galoo-jepsen examples/libgaloo_faults.so examples/libgaloo_disk_recorder.so

jepsen: prepare-chaos ## build the chaos runner at bin/galoo-jepsen, with bin/galoo and the preload libraries
	$(CARGO) build $(SOAK_FLAGS) --bin galoo --bin galoo-jepsen --example galoo-faults --example galoo-disk-recorder
	@mkdir -p bin && install -m 755 $(addprefix "$(SOAK_DIR)"/,$(JEPSEN_FILES)) bin

chaos: jepsen ## run every workload and fault on real clusters, in about an hour; SEED=1 TIME=60s OUT=directory
	previous=$$(tools/release/build $(PREVIOUS_RELEASE)); \
	bin/galoo-jepsen suite --previous "$$previous" --seed $(or $(SEED),1) $(if $(TIME),--time $(TIME)) \
		$(if $(OUT),--out "$(OUT)")

known-bugs: prepare-test ## check that the chaos runner detects the bugs of releases 0.1.0 to 0.4.0, which it builds
	for release in d188639 9544a2f 1764012; do tools/release/build $$release; done
	$(call run_full_tier,$(call tests_named,$(KNOWN_BUGS_TESTS)))

crash-points: export GALOO_TEST_TIER := full
crash-points: prepare-build ## crash nodes at each kind of write; MINUTES=10 CUTS=40 (or all) FLIPS=20000 SEED=1
	$(CARGO) build $(SOAK_FLAGS) --bins --examples
	GALOO_CHAOS_SECONDS=$(CHAOS_SECONDS) \
		$(CARGO) test $(SOAK_FLAGS) --test suite process:: -- --nocapture
	GALOO_DISK_SECONDS=$(CHAOS_SECONDS) GALOO_DISK_CUTS=$(or $(CUTS),40) GALOO_DISK_SEED=$(or $(SEED),1) \
		$(CARGO) test $(SOAK_FLAGS) --test suite disk:: -- --nocapture
	GALOO_FLIPS=$(or $(FLIPS),20000) GALOO_FLIPS_SEED=$(or $(SEED),1) \
		$(CARGO) test $(SOAK_FLAGS) --test model a_flipped_byte -- --nocapture

SIM_ARGS = sim --seeds $(or $(SEEDS),1000) --from $(or $(FROM),0) \
	$(if $(SCENARIO),--scenario $(SCENARIO)) $(if $(BUG),--bug $(BUG))

sim: prepare-build ## run the deterministic simulator; SEEDS=1000 FROM=0, SCENARIO=name or BUG=name (SCENARIO=list)
	$(CARGO) build $(SOAK_FLAGS) --bin galoo-jepsen
	$(SOAK_DIR)/galoo-jepsen $(if $(filter list,$(SCENARIO)),list,$(SIM_ARGS))

# The fuzzer's working corpus and crash inputs. Copy a crash input to tools/fuzz/corpus to make it a regression test.
FUZZ_DIR := $(GALOO_CACHE)/fuzz

fuzz: prepare-build ## fuzz the decoders; SECONDS_EACH=60, ONLY=name selects targets (see docs/contributing/testing.md)
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/tools/fuzz/instrument \
		$(CARGO) build $(SOAK_FLAGS) --features galoo-fuzz/libfuzzer --bin galoo-fuzz
	@for target in $(or $(ONLY),rows blocks log properties lines kafka records kinesis redis redis_commands script postgres scram raft); do \
		mkdir -p $(FUZZ_DIR)/$$target && echo "fuzz: $$target" && \
		GALOO_FUZZ=$$target $(SOAK_DIR)/galoo-fuzz -max_total_time=$(or $(SECONDS_EACH),60) -timeout=10 \
			-rss_limit_mb=4096 -print_final_stats=1 -verbosity=0 -artifact_prefix=$(FUZZ_DIR)/ \
			$(FUZZ_DIR)/$$target tools/fuzz/corpus/$$target; \
	done

clean: ## remove all build output, including the compiled dependencies and RocksDB
	rm -rf bin dist "$(CARGO_TARGET_DIR)" "$(GALOO_CACHE)/source" "$(GALOO_CACHE)/rocksdb" \
		"$(GALOO_CACHE)/full-tier/source" "$(GALOO_CACHE)/full-tier/target"
