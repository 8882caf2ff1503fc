# make demo: watch an election.  make test: everything that is tested.  make help: the rest.
PYTHON ?= python3
BIN := .venv/bin
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check

.PHONY: help demo test mysql minimum pythons release repeat check bench simulate chaos clean tools
help:  ## list the targets
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "%-10s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: .venv/run  ## three workers, one leader: kill it and watch another take over
	@$(BIN)/python -m politics demo  # as a module: macOS may hide the file in .venv that leads here

test: tools .venv/dev  ## the whole test suite, against real memcached and real processes, in eight processes: PROCESSES=2
	@$(BIN)/python -m pytest --processes $(or $(PROCESSES),8) $(ARGS)

mysql: tools .venv/dev  ## leases and jobs with MySQL instead of MariaDB; micromamba gets it from conda-forge: MYSQL=8.0
	@command -v micromamba >/dev/null || { echo "install micromamba, or name a MySQL: MYSQLD=/path/to/mysqld make test ARGS='-k mysql'"; exit 1; }
	@[ -x .venv/mysql-$(or $(MYSQL),8.4)/bin/mysqld ] || micromamba create --yes --quiet --channel conda-forge \
		--prefix .venv/mysql-$(or $(MYSQL),8.4) mysql-server=$(or $(MYSQL),8.4) >/dev/null
	@MYSQLD=$(CURDIR)/.venv/mysql-$(or $(MYSQL),8.4)/bin/mysqld \
		$(BIN)/python -m pytest --processes $(or $(PROCESSES),4) -k mysql tests/contract tests/jobs

minimum: tools .venv/minimum  ## a part of the tests with the lowest versions of our dependencies that pyproject.toml allows
	@.venv/minimum/bin/python -m pytest --processes $(or $(PROCESSES),4) tests/unit tests/contract tests/integration/politics/cli/test_cli.py \
		tests/integration/politics/cli/test_terminal.py tests/integration/politics/cli/test_services.py tests/integration/politics/cli/test_metrics.py \
		tests/integration/politics/integrations/test_apscheduler.py tests/jobs/test_queue.py tests/security/test_dashboard.py \
		tests/integration/discovery/test_beacon.py tests/integration/discovery/test_dnssd.py tests/security/test_announcements.py \
		tests/hosts/test_browsers.py tests/hosts/test_address_changes.py

pythons: tools .venv/pythons  ## a part of the tests with each other Python that we promise; others with ARGS=tests/jobs
	@for python in .venv/3.*; do echo "with $$python:"; \
		$$python/bin/python -m pytest --processes $(or $(PROCESSES),4) $(or $(ARGS),tests/unit tests/contract) || failed=1; \
	done; [ -z "$$failed" ]

release: .venv/dev  ## wheel and sdist into dist/, installed and tried with each Python that we promise
	@$(BIN)/python -m tests.tools.release

repeat: tools .venv/dev  ## the suite many times, and a count of what failed: RUNS=10 BUSY=1
	@$(BIN)/python -m tests.tools.repeat --runs $(or $(RUNS),10) $(if $(BUSY),--busy)

check: .venv/types  ## ruff, mypy strict, and what a user's strict pyright says of the examples
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/mypy
	@$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin politics election discovery
	@rm -rf .venv/wheel && $(BIN)/python -m hatchling build -t wheel -d .venv/wheel >/dev/null
	@$(BIN)/python -m zipfile -e .venv/wheel/*.whl .venv/wheel
	@$(BIN)/basedpyright --pythonpath $(BIN)/python

bench: tools .venv/bench  ## every figure as a ratio against a peer or a limit of the same run
	@$(BIN)/python -m tests.bench

simulate: .venv/dev  ## attack the protocol in a simulated world: STEPS=1000000 SEED=0
	@$(BIN)/python -m tests.simulation $(or $(STEPS),1000000) $(or $(SEED),0)
	@$(BIN)/python -m tests.quorum $(or $(STEPS),1000000) $(or $(STEPS),1000000) $(or $(SEED),0)
	@$(BIN)/python -m pytest --processes $(or $(PROCESSES),4) --timeout 600 --hypothesis-profile thorough \
		-m hypothesis tests/unit tests/security

chaos: tools .venv/dev  ## random faults on several hosts, and a report: MINUTES=5 SEED=7 STORE=memcached (sqlite, redis, postgresql, mysql, etcd, zookeeper, quorum)
	@$(BIN)/python -m tests.hosts.chaos --minutes $(or $(MINUTES),5) --store $(or $(STORE),memcached) $(if $(SEED),--seed $(SEED))

clean:  ## remove the virtual environment, dist/, site/ and every cache
	rm -rf .venv dist site .mypy_cache .ruff_cache .pytest_cache .hypothesis

.venv/bin/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "politics needs Python 3.11 or later: make PYTHON=/path/to/python3.11"; exit 1; }
	@$(PYTHON) -m venv .venv || { echo "cannot make a virtual environment: install Python's venv module (Debian: apt-get install python3-venv)"; rm -rf .venv; exit 1; }

.venv/run: .venv/bin/python pyproject.toml
	@echo "installing politics into .venv ..."
	@$(PIP) --editable .
	@touch $@

.venv/dev: .venv/run
	@echo "installing the test tools into .venv ..."
	@$(PIP) --editable '.[dev]'
	@touch $@

.venv/minimum: .venv/dev tests/tools/minimum.py
	@echo "installing the lowest versions into .venv/minimum ..."
	@$(BIN)/python -m tests.tools.minimum > .venv/constraints.txt
	@$(BIN)/python -m venv --clear .venv/minimum
	@.venv/minimum/bin/python -m pip install --quiet --disable-pip-version-check --constraint .venv/constraints.txt --editable '.[dev]'
	@touch $@

.venv/pythons: .venv/dev tests/tools/pythons.py
	@$(BIN)/python -m tests.tools.pythons
	@touch $@

.venv/types: .venv/dev
	@echo "installing a type checker for the examples into .venv ..."
	@$(PIP) --editable '.[types]'
	@touch $@

.venv/bench: .venv/dev
	@echo "installing the peers to measure against into .venv ..."
	@$(PIP) --editable '.[bench]'
	@touch $@

.PHONY: docs
docs: .venv/docs  ## the documentation as a site, in the folder site; a dead link is an error
	@NO_MKDOCS_2_WARNING=1 .venv/docs/bin/mkdocs build
	@echo "Open site/index.html in a browser."

.venv/docs: .venv/bin/python pyproject.toml
	@echo "installing what makes the site into .venv/docs ..."
	@$(BIN)/python -m venv .venv/docs
	@.venv/docs/bin/python -m pip install --quiet --disable-pip-version-check --editable '.[docs]'
	@touch $@

tools:
	@sh tests/tools/install.sh
