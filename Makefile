# make up      a three-member ensemble on this machine (ARGS="--nodes 1 --port-base 2181")
# make test    everything that shows that it works (ARGS="tests/unit -k zab"); with COMPILED=1 what compiled modules are part of
# make soak    the long runs: chaos, seeds and damaged inputs, for an hour (MINUTES=10)
# make coverage  the tests with real processes, and which lines, deletions and options those missed (ARGS="tests/options" adds to the last run)
# make lint    style and types
# make wheel   dist/quorate_server-….whl; with COMPILED=1 for this platform, with hot modules compiled (minutes)
# make bench   ours beside Apache's, in one run; `make bench-deps` installs what all benchmarks need
# make clean   remove what was built; ./data stays

VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-input
ARGS ?=
MINUTES ?= 60
COMPILED ?=

ifdef COMPILED
# the package as the compiled wheel installs it, before the clone's own on the path
PACKAGE := build/compiled
TESTS := PYTHONPATH=$(CURDIR)/$(PACKAGE) $(BIN)/python -m pytest -o pythonpath=.
ARGS := $(or $(ARGS),tests/unit/zookeeper tests/unit/consensus tests/unit/kv tests/simulation/test_simulation.py tests/originals/test_differential.py)
else
TESTS := $(BIN)/python -m pytest
endif

# pytest keeps the assertions that it has rewritten, also where the environment tells Python not to write bytecode
test soak coverage: export PYTHONDONTWRITEBYTECODE =

.PHONY: up test soak coverage test-deps lint wheel bench bench-deps clean

up: $(VENV)/runtime.stamp
	@$(BIN)/python -m compileall -q src/quorate
	@exec $(BIN)/quorate up $(ARGS)

test: $(VENV)/test.stamp test-deps $(PACKAGE)
	@$(BIN)/python -m compileall -q src/quorate
	$(TESTS) -n auto --dist loadfile --no-loadscope-reorder $(ARGS)

soak: $(VENV)/test.stamp test-deps
	@$(BIN)/python -m compileall -q src/quorate
	QUORATE_SOAK_MINUTES=$(MINUTES) $(BIN)/python -m pytest -m "soak or chaos" $(ARGS)

REAL_PROCESSES := $(filter-out tests/unit tests/simulation tests/contract,$(patsubst %/,%,$(sort $(dir $(wildcard tests/*/test_*.py))))) tests/unit/cli

coverage: $(VENV)/test.stamp test-deps
	@$(BIN)/python -m compileall -q src/quorate tests/measurement
	$(if $(ARGS),,rm -rf build/coverage)
	scripts/coverage -n auto --dist loadfile --no-loadscope-reorder $(or $(ARGS),$(REAL_PROCESSES))

test-deps:
	@scripts/test-deps

lint: $(VENV)/test.stamp
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

WHEEL = $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation

# setuptools puts into a wheel whatever an earlier build left in build/lib
wheel: $(VENV)/runtime.stamp
	@rm -rf build/lib* build/bdist*
ifdef COMPILED
	$(PIP) --constraint requirements/test.txt mypy
	QUORATE_USE_MYPYC=1 $(WHEEL) --wheel-dir dist .
else
	$(WHEEL) --wheel-dir dist .
endif

build/compiled: setup.py pyproject.toml $(shell find src -name '*.py')
	@rm -rf build/lib* build/bdist* build/wheel $@
	$(PIP) --constraint requirements/test.txt mypy
	QUORATE_USE_MYPYC=1 $(WHEEL) --wheel-dir build/wheel .
	$(PIP) --no-deps --target $@ build/wheel/*.whl

bench-deps: $(VENV)/test.stamp test-deps
	$(PIP) -r requirements/bench.txt
	scripts/zookeeper
	@$(BIN)/python -m compileall -q src/quorate

bench: bench-deps
	$(BIN)/python -m benchmarks.zookeeper $(ARGS)

# Start-up time counts, so sources are compiled above even where the environment tells Python not to write bytecode.

$(VENV)/runtime.stamp: requirements/runtime.txt requirements/build.txt pyproject.toml scripts/valkey
	scripts/venv $(VENV)
	$(PIP) -r requirements/build.txt -r requirements/runtime.txt
	$(PIP) --no-deps --no-build-isolation --editable .
	scripts/valkey $(VENV) --unless-there
	@touch $@

$(VENV)/test.stamp: $(VENV)/runtime.stamp requirements/test.txt
	$(PIP) -r requirements/test.txt
	scripts/valkey $(VENV)
	@touch $@

clean:
	rm -rf $(VENV) build dist .mypy_cache .pytest_cache .ruff_cache .hypothesis src/quorate.egg-info benchmarks/zookeeper/load
	find src tests benchmarks -name __pycache__ -prune -exec rm -rf {} +
