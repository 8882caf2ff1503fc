"""The core does not depend on the add-ons: it works in a copy of the packages that lacks them."""

import os
import shutil
import sys

import pytest

from tests.support import readme
from tests.support.processes import ROOT, running
from tests.support.readme import paste as paste

ADD_ONS = ("politics/jobs", "politics/sharing", "politics/integrations")
THEIR_COMMANDS = ("politics.cli.jobs", "politics.cli.feeds")
IMPORT_EACH = """
import importlib, importlib.util, sys
assert not importlib.util.find_spec("politics.jobs")
for name in sys.argv[1:]:
    try:
        importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name.startswith(("politics", "election", "discovery")):  # not a library of an optional extra
            print(name, "needs", error.name)
"""

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("add-ons")]  # copy the packages only once


@pytest.fixture(scope="module")
def core(tmp_path_factory):
    folder = tmp_path_factory.mktemp("core")
    for package in ("politics", "election", "discovery"):
        shutil.copytree(ROOT / package, folder / package)
    for add_on in ADD_ONS:
        shutil.rmtree(folder / add_on)
    return folder


@pytest.fixture
def programs(core):
    python = ["env", f"PYTHONPATH={core}{os.pathsep}{os.environ['PYTHONPATH']}", sys.executable]
    return {"politics": [*python, "-m", "politics"], "python": python}


def test_every_other_module_imports(core, programs):
    names = [".".join(path.relative_to(core).with_suffix("").parts) for path in core.rglob("*.py")]
    names = [name.removesuffix(".__init__") for name in names if not name.startswith(THEIR_COMMANDS)]
    with running(*programs["python"], "-P", "-c", IMPORT_EACH, *names) as process:
        assert process.result() == (0, "")


def test_readme_worker_leads_and_status_shows_it(paste):
    readme.check_worker_leads_and_status_shows_it(paste)


def test_readme_scheduler_runs_its_job(paste):
    readme.check_scheduler_runs_its_job(paste)


def test_readme_lock_is_taken(paste):
    status, output = paste("POLITICS_STORE=local:// python stocktake.py").result()
    assert status == 0
    assert "counting the stock" in output


def test_readme_service_is_looked_up_and_borrowed(paste):
    readme.check_lookup_and_borrow(paste)
