# make up          start three nodes of each service, and a console that injects faults (ARGS="--nodes 1 --port-base 2181")
# make compile     compile all hot modules, which takes minutes; `make up` and .venv/bin/quorate then run this full build
# make demo        watch the seven mechanisms work and survive faults (ARGS="paxos --step --lang zh")
# make shop        let the search find two bugs in the README's shop, and none once they are fixed
# make test-unit   run the unit tests
# make test        run the unit, simulation and integration tests (ARGS="tests/servers/unit/kafka -k isr" selects others)
# make test-all    run every tier but soak: also test-slow, test-simulation, test-compiled, test-compat, test-recipes,
#                  test-faults and test-mutation (AREAS="explore libraries" runs only these folders of tests/)
# make test-databases  run the transaction tests on MySQL 8.4, MySQL 9 and PostgreSQL 18; `make soak` ends with it
# make test-long   run every case that CI leaves out of its matrices; `make soak` runs a sample
# make record      record the responses of the pinned originals again (ARGS=FILE); `make test-originals` checks them
# make simulate    run a protocol in the simulator, with faults (ARGS="zab --seeds 1..200")
# make mutants     delete statements and conditions of the safety code, and list those that no test notices (ARGS=--help)
# make soak        run random seeds, chaos and fuzzing for an hour (MINUTES=10)
# make coverage    list the lines, deletions and options that no real process reaches (ARGS=FILE adds to the last run)
# make lint        check style, types, layers and conventions
# make docs        build the documentation site in build/site, and check its links
# make diagrams    redraw docs/images/mechanism-*.svg from simulation traces
# make wheel       build dist/quorate_server-*.whl (QUORATE_BUILD=full, default or interpreted)
# make bench       run the benchmarks and rewrite their results (ARGS="zookeeper kv"); `make bench-deps` only prepares
# make clean       remove what was built, but keep ./data

VENV := .venv
BIN := $(VENV)/bin
WEB := .deps/web/node_modules/.bin
PIP := PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-input
ARGS ?=
# The search comes first, because its test files take longest.
AREAS ?= explore libraries tools servers
MINUTES ?= 60
DATABASES ?= mysql-8.4 mysql-9,postgresql-18

PYTEST := $(BIN)/python -m pytest
# The folders of the given tiers, in all of AREAS.
folders = $(wildcard $(foreach tier,$1,$(AREAS:%=tests/%/$(tier))))
FAST := -m "not soak and not compat and not slow"
# The tests of every service, and what else runs their code in a user's installation.
COMPILED_TESTS := $(addprefix tests/servers/integration/,kafka zookeeper kv consul registry sentinel consensus node) \
	tests/libraries/integration/transactions/test_kv_participant.py \
	tests/servers/simulation/test_every_protocol.py::test_fixed_seed_violates_no_invariant
# CI runs the fast ones, and those of the compiled disk code, metrics, checks and requests. `make soak` runs all.
COMPILED_SLICE := not slow or test_log_recovery or test_deletions or test_metrics.py or test_check_runner \
	or test_clients.py or test_security.py or test_validation.py or test_kazoo_recipes.py or test_pipelining.py \
	or test_kv.py or test_reference_cycles.py
# The modules of the standard library whose contents differ on macOS.
SYSTEM_MODULES := ctypes|errno|fcntl|mmap|os|resource|select|selectors|signal|socket|stat|sys|termios|time
RECORDED_TESTS := $(call folders,compat integration)
RECIPES := $(addprefix tests/explore/integration/,test_recipes.py test_corpus.py)
# macOS has no nproc.
CPUS := $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
# The tests of one file share their servers, and they wait for them about half of the time.
BY_FILE := -n $(shell echo $$((2 * $(CPUS)))) --dist loadfile --no-loadscope-reorder
# The fast tests wait less, and each worker collects all of them.
FAST_WORKERS := -n $(shell echo $$(($(CPUS) + 1)))
CPU_BOUND := -n $(CPUS) --dist worksteal
SHORT = --quiet --tb=short --disable-warnings -o console_output_style=classic --report build/reports/$@.txt
TIERS := test-unit test test-slow test-simulation test-compiled test-compat test-faults test-mutation test-databases \
	test-recipes test-originals record test-long
TRANSACTIONS := $(foreach tier,integration compat faults faults/chaos,tests/libraries/$(tier)/transactions)
TRANSACTION_MATRICES := tests/libraries/compat/transactions \
	$(addprefix tests/libraries/faults/chaos/transactions/,test_crash_points.py test_random_faults.py)

# pytest caches its rewritten assertions, even if the environment tells Python not to write bytecode.
$(TIERS) soak coverage mutants: export PYTHONDONTWRITEBYTECODE =

.PHONY: up compile demo shop simulate $(TIERS) test-all soak coverage mutants bytecode lint docs diagrams wheel bench bench-deps clean
.NOTPARALLEL:

up: export QUORATE_DEMO_SETUP := $(CURDIR)/scripts/deps/demo
up: bytecode
	@PATH="$$PATH:$$PWD/.deps/databases/postgresql/bin" exec $(BIN)/quorate up --faults $(ARGS)

demo: bytecode $(VENV)/demo.stamp
	@$(if $(filter 2pc paxos zab kafka sentinel registry,$(ARGS)),,scripts/deps/install demo)
	@PATH="$$PATH:$$PWD/.deps/databases/postgresql/bin" exec $(BIN)/quorate demo $(ARGS)

shop: export PATH := $(CURDIR)/$(BIN):$(PATH):$(CURDIR)/.deps/databases/postgresql/bin
shop: bytecode $(VENV)/demo.stamp
	@scripts/deps/install demo
	@mkdir -p build
	FIXED=0 quorate explore examples/shop/shop.toml --html build/shop.html $(ARGS); test $$? = 1
	FIXED=1 quorate explore examples/shop/shop.toml $(ARGS)

simulate: bytecode
	@exec $(BIN)/python -m lab simulate $(or $(ARGS),--help)

# Start-up time counts, so compile the sources even if the environment tells Python not to write bytecode.
bytecode: $(VENV)/runtime.stamp
	@$(BIN)/python scripts/compile.py default
	@$(BIN)/python -m compileall -q -j 0 src/quorate

compile: $(VENV)/runtime.stamp
	@$(BIN)/python scripts/compile.py full

# Each tier installs only what it uses.
$(filter-out test,$(TIERS)) soak coverage mutants: $(VENV)/test.stamp bytecode
test-slow test-compiled test-faults mutants: $(VENV)/slow.stamp
$(VENV)/slow.stamp: $(VENV)/test.stamp
$(VENV)/compat.stamp $(VENV)/lint.stamp: requirements/slow.txt
soak test-long: $(VENV)/docs.stamp
test-compat test-recipes test-databases test-originals record coverage: deps-compat
test-slow mutants: deps-test
test-compiled: deps-test deps-compile compile
test-faults: deps-faults
test-mutation: deps-mutation
soak test-long: deps-compat deps-mutation deps-images
deps-compat: $(VENV)/compat.stamp
deps-mutation: $(VENV)/mutation.stamp

.PHONY: deps-test deps-compile deps-compat deps-faults deps-mutation deps-images deps-web
deps-test deps-compile deps-compat deps-faults deps-mutation deps-images deps-web: $(VENV)/test.stamp
	@scripts/deps/install $(@:deps-%=%)

test-unit:
	@$(PYTEST) $(SHORT) $(CPU_BOUND) $(or $(ARGS),$(call folders,unit))

# The compiler works while the packages are downloaded.
test: $(VENV)/runtime.stamp
	@$(MAKE) -s bytecode & $(MAKE) -s deps-test; status=$$?; wait $$! && exit $$status
	@$(MAKE) -s $(VENV)/$(if $(ARGS),slow,collected).stamp
	@$(PYTEST) $(SHORT) $(BY_FILE) $(or $(ARGS),$(FAST_WORKERS) $(FAST) $(call folders,integration simulation unit))

test-slow:
	@$(PYTEST) $(SHORT) $(BY_FILE) $(or $(ARGS),-m "not soak and slow and not compat" $(call folders,integration unit))

test-simulation:
	@$(PYTEST) $(SHORT) $(CPU_BOUND) $(or $(ARGS),-m "not soak and slow" $(call folders,simulation))

test-compiled:
	@QUORATE_BUILD=full $(PYTEST) $(SHORT) $(BY_FILE) -m "not soak and not compat and not patches" \
		$(or $(ARGS),-k "$(COMPILED_SLICE)" $(COMPILED_TESTS))

test-compat:
	@$(PYTEST) $(SHORT) $(BY_FILE) $(or $(ARGS),-m "not soak and compat" $(RECIPES:%=--ignore %) \
		$(call folders,compat integration))

# These tests share no servers, so they need not stay in one worker. Each of them waits for about half of its time.
test-recipes:
	@$(PYTEST) $(SHORT) -n $$((2 * $(CPUS) + 1)) --dist worksteal $(or $(ARGS),-m "not soak and compat" $(RECIPES))

test-faults:
	@$(PYTEST) $(SHORT) $(BY_FILE) $(or $(ARGS),$(call folders,faults))

test-mutation:
	@$(PYTEST) $(SHORT) $(CPU_BOUND) $(or $(ARGS),$(call folders,mutation))

test-all: test test-slow test-simulation test-compiled test-compat test-recipes test-faults test-mutation

soak:
	$(if $(ARGS),,$(MAKE) test-originals)
	QUORATE_SOAK_MINUTES=$(MINUTES) $(PYTEST) -ra -m "soak or chaos" $(ARGS)
	$(if $(ARGS),,$(MAKE) test-compiled test-databases COMPILED_SLICE=)

test-long:
	@$(PYTEST) $(SHORT) $(BY_FILE) -m "soak and not chaos" $(ARGS)

record:
	@$(PYTEST) $(SHORT) $(BY_FILE) --originals=record -m "recorded and not soak" $(or $(ARGS),$(RECORDED_TESTS))

test-originals:
	@$(PYTEST) $(SHORT) $(BY_FILE) --originals=check -m "recorded and not soak" $(or $(ARGS),$(RECORDED_TESTS))

mutants:
	@$(BIN)/python -m tests.support.mutants $(ARGS)

test-databases:
	for servers in $(DATABASES); do \
		QUORATE_TEST_DATABASES=$$servers $(PYTEST) $(BY_FILE) $(or $(ARGS),$(TRANSACTIONS)) || exit; \
		$(if $(ARGS),,QUORATE_TEST_DATABASES=$$servers $(PYTEST) $(BY_FILE) -m soak $(TRANSACTION_MATRICES) || exit;) \
	done

coverage:
	@$(BIN)/python -m compileall -q tests/support/measurement
	$(if $(ARGS),,rm -rf build/coverage)
	scripts/coverage $(BY_FILE) $(or $(ARGS),$(call folders,integration compat faults))

lint: $(VENV)/lint.stamp
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports
	$(BIN)/python scripts/conventions.py
	$(BIN)/mypy
	@scripts/deps/web
	$(WEB)/biome lint --config-path requirements/web/biome.json --error-on-warnings src/quorate/console/static/*.js
	$(WEB)/tsc --project requirements/web
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin --follow-imports silent \
		$$(grep -rlE --include '*.py' '^ *(import|from) ($(SYSTEM_MODULES))\b' src)

docs: $(VENV)/docs.stamp
	@scripts/deps/web
	$(BIN)/python -m mkdocs build --strict

diagrams: $(VENV)/runtime.stamp
	$(BIN)/python -m scripts.diagrams

# setuptools would add the leftovers of an earlier build in build/lib to the wheel.
wheel: $(VENV)/runtime.stamp
	@rm -rf build/lib* build/bdist*
	$(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir dist .

bench-deps: deps-compat bytecode
	$(PIP) -r requirements/bench.txt
	scripts/deps/debezium postgres
	$(BIN)/python -m benchmarks.programs

bench: bench-deps compile
	$(BIN)/python -m benchmarks $(ARGS)

$(VENV)/runtime.stamp: $(patsubst %,requirements/%.txt,runtime regex build compile) pyproject.toml setup.py scripts/deps/valkey
	@echo "Installing Quorate and its dependencies into $(VENV)"
	@scripts/deps/venv $(VENV)
	@$(PIP) --no-compile -r requirements/build.txt
	@$(PIP) -r requirements/runtime.txt
	@$(PIP) --only-binary :all: -r requirements/regex.txt 2>/dev/null || echo "google-re2 has no wheel for this system, so servers refuse regular expressions"
	@$(PIP) --only-binary :all: --no-compile -r requirements/compile.txt || echo "mypyc has no wheel for this system"
	@QUORATE_BUILD=interpreted $(PIP) --no-deps --no-build-isolation --editable .
	@scripts/deps/valkey $(VENV) --unless-there
	@touch $@

# Python compiles the few modules of these packages that the tests import.
$(VENV)/%.stamp: requirements/%.txt requirements/demo.txt requirements/test.txt $(VENV)/runtime.stamp
	@echo "Installing the packages of $< into $(VENV)"
	@$(PIP) --no-compile -r $<
	@touch $@

# In a new clone, every test process would otherwise compile the same files at the same time. `make test` reports errors.
$(VENV)/collected.stamp: $(VENV)/test.stamp
	@echo "Compiling the tests"
	@collect() { $(PYTEST) --collect-only -qq $(FAST) "$$@"; }; \
		{ collect tests/*/unit --ignore tests/servers/unit/kafka & \
		collect tests/servers/unit/kafka tests/*/integration tests/*/simulation; wait; } >/dev/null
	@touch $@

clean:
	rm -rf $(VENV) build dist .mypy_cache .pytest_cache .ruff_cache .import_linter_cache .hypothesis src/quorate.egg-info src/quorate/_compiled benchmarks/zookeeper/load
	find src lab tests benchmarks -name __pycache__ -prune -exec rm -rf {} +
