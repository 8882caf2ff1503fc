# Start with `make demo` or `make test`. `make help` lists the other targets.
PYTHON ?= python3
# More processes than cores, because most tests spend their time waiting. One file is done before they would have started.
ONE_FILE := $(and $(filter 1,$(words $(TESTS))),$(findstring .py,$(TESTS)))
PROCESSES ?= $(if $(ONE_FILE),0,5)
# Property tests get the same examples in every run. `make fuzz` draws new ones, except in CI.
SEEDED := --hypothesis-seed $(or $(SEED),0)
# Many containers set this. Every process would then compile pytest and its plugins again.
unexport PYTHONDONTWRITEBYTECODE
MYSQL ?= 8.4
KUBERNETES ?= 1.34
CONDA_PYTHON ?= 3.11.9
STEPS ?= 1000000
BIN := .venv/bin
CONDA := .venv/conda-$(CONDA_PYTHON)
KUBERNETES_BIN ?= .venv/kubernetes-$(KUBERNETES)/bin
INSTALL := -m pip install --quiet --disable-pip-version-check
PIP := $(BIN)/python $(INSTALL)
UV_INSTALL := $(BIN)/uv pip install --quiet --python
UNSEEDED_PYTEST := -m pytest -n $(PROCESSES) --dist loadgroup
PYTEST := $(UNSEEDED_PYTEST) $(SEEDED)

UNIT_TESTS := tests/unit

# Slow unit tests that depend on the interpreter, through bytecode, pickles, imports or threads.
INTERPRETER_TESTS := $(addprefix tests/unit/, discovery/remote/test_encoding.py project/test_names.py \
	politics/runtime/test_endings.py politics/sharing politics/test_pickling.py politics/test_rehearsal.py)

# Other slow ones: add-ons, the project's own files, and long stretches of simulated time.
SLOW_UNIT_TESTS := $(addprefix tests/unit/, \
	discovery/tuples/test_model.py election/test_crash_marks.py election/stores/test_driver_parsers.py \
	project/test_architecture.py project/test_documentation.py project/test_packaging.py) \
	$(addprefix tests/unit/politics/, \
	integrations scheduling sharding cli/test_importing.py \
	cli/test_command_options.py cli/test_usage.py test_health.py test_monitor.py test_name_clash.py \
	worker/test_changed_schedule.py worker/test_leadership.py worker/test_recorded_failures.py)

# The three entry points (TokenWorker, politics status, lookup URLs) with real processes.
ENTRY_POINT_TESTS := $(addprefix tests/integration/, \
	examples/test_readme.py election/test_memcached_faults.py politics/worker/test_failover.py \
	politics/runtime/test_ordinary_jobs.py politics/peers/test_peers.py politics/cli/test_status.py \
	discovery/test_registry_deployment.py discovery/test_registry_dnssd.py discovery/test_registry_loan.py)

# `make test` runs QUICK_TESTS, and `make test-all` then runs every other file.
DEFERRED_TESTS := $(INTERPRETER_TESTS) $(SLOW_UNIT_TESTS)
QUICK_TESTS := $(UNIT_TESTS) $(ENTRY_POINT_TESTS) $(addprefix --ignore=,$(DEFERRED_TESTS))
QUICK_FILES = $(ENTRY_POINT_TESTS) $(filter-out $(DEFERRED_TESTS) $(DEFERRED_TESTS:=/%),$(shell find tests/unit -name 'test_*.py'))
SKIP_SLOW := $(if $(QUICK),$(addprefix --ignore=,$(SLOW_UNIT_TESTS)))

# The store contract, without the files that start the command line or an earlier release for every store.
DRIVER_TESTS := tests/contract $(addprefix --ignore=tests/contract/, test_cron.py test_other_versions.py test_released.py)

# The tests that exercise our dependencies most directly.
MINIMUM_TESTS := $(UNIT_TESTS) $(DRIVER_TESTS) tests/integration/politics/jobs/test_queue.py \
	tests/security/test_dashboard.py tests/security/test_announcements.py \
	tests/hosts/test_browsers.py tests/hosts/test_address_changes.py $(addprefix tests/integration/, \
	politics/cli/test_cli.py politics/cli/test_terminal.py politics/cli/test_services.py politics/cli/test_metrics.py \
	politics/integrations/test_apscheduler.py politics/integrations/test_django_beat.py \
	discovery/test_beacon.py discovery/test_dnssd.py discovery/test_http.py)

.PHONY: help demo test test-all coverage check docs mysql kubernetes minimum pythons conda conda-setup kubernetes-setup windows windows-setup release repeat bench bench-tiny simulate fuzz chaos clean memcached tools
help:  ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-12s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: .venv/run  ## discovery, an election, a failover, a lookup and a borrow, in 30 seconds
	@$(BIN)/python -m politics demo

test: memcached .venv/test  ## the core's unit tests and the three entry points; needs only memcached: TESTS=path ARGS="-k fence"
	@$(BIN)/python $(PYTEST) $(or $(TESTS),$(QUICK_TESTS)) $(ARGS)

test-all: test tools .venv/dev  ## make test, then the slow unit tests, the other servers, the browser and network namespaces (Debian or Ubuntu)
	@$(BIN)/python $(PYTEST) $(addprefix --ignore=,$(QUICK_FILES)) $(ARGS)

coverage: memcached .venv/dev  ## all unit tests and the entry points with branch coverage, reported in htmlcov/; pure modules need over 90%
	@$(BIN)/coverage erase
	@$(BIN)/coverage run $(PYTEST) $(UNIT_TESTS) $(ENTRY_POINT_TESTS) $(ARGS)
	@$(BIN)/coverage combine --quiet
	@$(BIN)/coverage html --quiet && echo "Open htmlcov/index.html in a browser."
	@$(BIN)/coverage json --quiet -o htmlcov/coverage.json
	@$(BIN)/python -m tests.tools.coverage_floor htmlcov/coverage.json

check: .venv/types  ## ruff, mypy strict, and strict pyright on the examples
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/mypy
	@$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin politics election discovery
	@rm -rf .venv/wheel && $(BIN)/python -m hatchling build -t wheel -d .venv/wheel >/dev/null
	@$(BIN)/python -m zipfile -e .venv/wheel/*.whl .venv/wheel
	@$(BIN)/basedpyright --pythonpath $(BIN)/python

docs: .venv/docs  ## build the manual in site/; a dead link is an error
	@NO_MKDOCS_2_WARNING=1 .venv/docs/bin/mkdocs build
	@echo "Open site/index.html in a browser."

mysql: tools .venv/dev  ## the MySQL tests on MySQL from conda-forge instead of MariaDB: MYSQL=8.0
	@command -v micromamba >/dev/null || { echo "Install micromamba, or run pytest -k mysql with MYSQLD=/path/to/mysqld"; exit 1; }
	@[ -x .venv/mysql-$(MYSQL)/bin/mysqld ] || micromamba create --yes --quiet --channel conda-forge \
		--prefix .venv/mysql-$(MYSQL) mysql-server=$(MYSQL) >/dev/null
	@MYSQLD=$(CURDIR)/.venv/mysql-$(MYSQL)/bin/mysqld $(BIN)/python $(PYTEST) -k mysql tests/contract tests/integration/politics/jobs

kubernetes: tools .venv/kubernetes $(KUBERNETES_BIN)  ## the Kubernetes store on a real API server from conda-forge: KUBERNETES=1.34
	@KUBERNETES_BIN=$(KUBERNETES_BIN) $(BIN)/python -m pytest -n 3 --dist loadgroup -k kubernetes tests/kubernetes tests/contract $(ARGS)
	@$(MAKE) --no-print-directory chaos STORE=kubernetes MINUTES=0.5

minimum: tools .venv/minimum  ## a subset of the tests with the lowest supported version of each dependency: TESTS=path
	@.venv/minimum/bin/python $(PYTEST) $(or $(TESTS),$(MINIMUM_TESTS)) $(ARGS)

pythons: tools .venv/pythons  ## unit and contract tests on every other supported Python: VERSIONS=3.15 TESTS=path QUICK=1
	@for python in $(addprefix .venv/,$(or $(VERSIONS),3.*)); do echo "with $$python:"; \
		$$python/bin/python $(PYTEST) $(or $(TESTS),$(UNIT_TESTS) $(DRIVER_TESTS)) $(SKIP_SLOW) $(ARGS) || failed=1; \
	done; [ -z "$$failed" ]

conda: conda-setup  ## the demo, the README's examples and the unit tests on a portable Python from conda-forge: CONDA_PYTHON=3.11.9
	@$(CONDA)/bin/python -m politics demo
	@$(CONDA)/bin/python $(PYTEST) $(or $(TESTS),$(UNIT_TESTS) $(addprefix tests/integration/, \
		examples/test_readme.py platforms/test_portable_python.py)) $(SKIP_SLOW) $(ARGS)

# Under Wine each system call is a round trip to one server process, which is very slow on a busy host.
windows: windows-setup  ## the demo, the README's examples and a mixed cluster on Windows CPython under Wine (Debian, x86-64)
	@TEST_DEADLINE=200 sh tests/tools/isolated.sh sh tests/tools/with_wine.sh \
		$(BIN)/python -m pytest -n 3 --timeout 600 tests/integration/platforms/wine.py $(ARGS)

conda-setup: memcached $(CONDA)/installed

kubernetes-setup: $(KUBERNETES_BIN)

windows-setup: memcached .venv/windows/installed

release: .venv/dev  ## build the wheel and sdist in dist/, and try them on every supported Python
	@$(BIN)/python -m tests.tools.release

repeat: memcached .venv/test  ## run make test repeatedly and count flaky tests: RUNS=10 BUSY=1 DELAYS=1 TESTS=path
	@$(BIN)/python -m tests.tools.repeat --runs $(or $(RUNS),10) $(if $(BUSY),--busy) -- \
		$(PYTEST) $(if $(DELAYS),-p tests.tools.delays) $(or $(TESTS),$(QUICK_TESTS)) $(ARGS)

bench: tools .venv/bench $(if $(shell command -v micromamba),$(KUBERNETES_BIN))  ## benchmarks, as ratios against a baseline from the same run: ARGS=registry
	@KUBERNETES_BIN=$$(ls -d $(KUBERNETES_BIN) 2>/dev/null) $(BIN)/python -m tests.bench $(ARGS)

bench-tiny: tools .venv/bench $(if $(shell command -v micromamba),$(KUBERNETES_BIN))  ## every benchmark at a tiny size, to check that it still runs
	@basename -s .py tests/bench/[a-z]*.py | BENCH_TINY=1 KUBERNETES_BIN=$$(ls -d $(KUBERNETES_BIN) 2>/dev/null) \
		xargs -n 1 -P $(PROCESSES) timeout 600 $(BIN)/python -m tests.bench

simulate: fuzz  ## make fuzz, then the deterministic simulation of the protocol under faults: STEPS=1000000 SEED=0
	@$(BIN)/python -m tests.simulation $(STEPS) $(or $(SEED),0)
	@$(BIN)/python -m tests.simulation.quorum_model $(STEPS) $(STEPS) $(or $(SEED),0)

fuzz: .venv/dev  ## the property-based tests, with twenty times as many random examples: SEED=7 fixes them
	@$(BIN)/python $(UNSEEDED_PYTEST) $(if $(CI)$(SEED),$(SEEDED)) --timeout 600 --hypothesis-profile thorough \
		-m hypothesis tests/unit tests/security

chaos: tools .venv/dev $(if $(filter kubernetes,$(STORE)),.venv/kubernetes $(KUBERNETES_BIN))  ## random faults across network namespaces: MINUTES=5 SEED=7 STORE=memcached (or any other store) FAST_FAILOVER=1 JOB=isolated
	@KUBERNETES_BIN=$(KUBERNETES_BIN) $(BIN)/python -m tests.hosts.chaos --minutes $(or $(MINUTES),5) --store $(or $(STORE),memcached) $(if $(SEED),--seed $(SEED)) $(if $(FAST_FAILOVER),--fast-failover) $(if $(JOB),--job $(JOB))

clean:  ## remove the virtual environment, dist/, site/ and caches
	rm -rf .venv dist site htmlcov .coverage* .mypy_cache .ruff_cache .pytest_cache .hypothesis

memcached:
	@sh tests/tools/install_memcached.sh

tools:
	@sh tests/tools/install.sh

.venv/bin/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "politics needs Python 3.11 or later: make PYTHON=/path/to/python3.11"; exit 1; }
	@$(PYTHON) -m venv .venv || { echo "Cannot create a virtual environment. Install Python's venv module (Debian: apt-get install python3-venv)"; rm -rf .venv; exit 1; }

.venv/run: .venv/bin/python pyproject.toml
	@echo "installing politics into .venv ..."
	@$(PIP) --editable .
	@touch $@

.venv/test: .venv/bin/python pyproject.toml
	@echo "installing politics and the test dependencies into .venv ..."
	@$(PIP) --no-compile --editable '.[test]'
	@touch .venv/run $@

.venv/dev: .venv/bin/python pyproject.toml
	@echo "installing the development dependencies into .venv ..."
	@$(PIP) --editable '.[dev]'
	@touch .venv/run .venv/test $@

.venv/kubernetes-$(KUBERNETES)/bin: | .venv/bin/python
	@command -v micromamba >/dev/null || { echo "Install micromamba, or set KUBERNETES_BIN to a directory with kube-apiserver, kube-controller-manager and kubectl"; exit 1; }
	@micromamba create --yes --quiet --channel conda-forge --prefix ./$(@D) \
		kubernetes-server=$(KUBERNETES) kubernetes-client=$(KUBERNETES) >/dev/null

.venv/types .venv/bench .venv/kubernetes: .venv/dev
	@echo "installing the $(@F) extra into .venv ..."
	@$(UV_INSTALL) $(BIN)/python --editable '.[$(@F)]'
	@touch $@

.venv/minimum: .venv/dev tests/tools/minimum.py
	@echo "installing the lowest supported versions into .venv/minimum ..."
	@$(BIN)/python -m tests.tools.minimum > .venv/constraints.txt
	@$(BIN)/python -m venv --clear .venv/minimum
	@.venv/minimum/bin/python $(INSTALL) --no-compile --constraint .venv/constraints.txt --editable '.[dev]'
	@touch $@

.venv/pythons: .venv/dev tests/tools/pythons.py
	@$(BIN)/python -m tests.tools.pythons
	@touch $@

$(CONDA)/installed: .venv/dev
	@command -v micromamba >/dev/null || { echo "make conda gets Python from conda-forge. Install micromamba, then run make again."; exit 1; }
	@echo "installing conda-forge's Python $(CONDA_PYTHON) and the test dependencies into $(CONDA) ..."
	@[ -x $(CONDA)/bin/python ] || micromamba create --yes --quiet --override-channels --channel conda-forge \
		--prefix ./$(CONDA) python=$(CONDA_PYTHON) pip >/dev/null
	@$(UV_INSTALL) $(CONDA)/bin/python --editable '.[test]'
	@touch $@

.venv/windows/installed: pyproject.toml tests/tools/install_windows.sh | .venv/test
	@sh tests/tools/install_windows.sh $(@D)
	@touch $@

.venv/docs: .venv/bin/python pyproject.toml
	@echo "installing the documentation tools into .venv/docs ..."
	@$(BIN)/python -m venv .venv/docs
	@.venv/docs/bin/python $(INSTALL) --no-compile --editable '.[docs]'
	@touch $@
