"""The test suite copes with its caller's variables, and with a host that passes no multicast."""

import subprocess
import sys

import pytest

from tests.support.environment import color_option
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

TEST_OF_THE_ENVIRONMENT = """
import os, sys
from election.stores.default_store import default_store

def test_environment(tmp_path_factory):
    assert "discovery.remote.access.shared_key" not in sys.modules, "it may have read the caller's shared key"
    names = set(os.environ)
    assert [name for name in names if name.startswith("POLITICS_")] == ["POLITICS_INTERFACES"]
    assert os.environ["POLITICS_INTERFACES"] == "127.0.0.1"
    assert not names & {"http_proxy", "ALL_PROXY", "FORCE_COLOR", "NO_COLOR", "COLUMNS", "PGHOST", "MYSQL_PWD"}
    assert os.environ["TERM"] == "xterm"
    for location in (default_store(), os.environ["KUBECONFIG"]):
        assert str(tmp_path_factory.getbasetemp()) in location
"""

TESTS_OF_MDNS = """
import pytest

@pytest.mark.multicast
def test_first(): pass

@pytest.mark.multicast
def test_second(): pass

def test_unmarked(): pass
"""


@pytest.fixture
def run_pytest(tmp_path):
    """Run tests with our settings, under one of the wrappers in tests/tools."""

    def run(wrapper, source, *options):
        (tmp_path / "test_inner.py").write_text(source)
        our_settings = ["-c", "pyproject.toml", "-p", "tests.conftest", f"--basetemp={tmp_path / 'temp'}"]
        command = ["sh", f"tests/tools/{wrapper}", sys.executable, "-m", "pytest", *our_settings, *options, tmp_path]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


def test_callers_variables_reach_no_test(run_pytest):
    assert "1 passed" in run_pytest("with_odd_settings.sh", TEST_OF_THE_ENVIRONMENT)


@pytest.mark.parametrize(
    ("variables", "option"),
    [({}, "auto"), ({"NO_COLOR": "1"}, "no"), ({"TERM": "dumb"}, "no"), ({"TERM": "dumb", "FORCE_COLOR": "1"}, "yes")],
)
def test_report_follows_the_callers_colors(variables, option):
    assert color_option(variables) == option


def test_marked_tests_run_with_multicast(run_pytest):
    assert "3 passed" in run_pytest("isolated.sh", TESTS_OF_MDNS)


@pytest.mark.nightly
def test_marked_tests_are_skipped_in_one_line_without_multicast(run_pytest):
    output = run_pytest("without_multicast.sh", TESTS_OF_MDNS, "-n", "1")
    assert "1 passed, 2 skipped" in output
    assert output.count("multicast on loopback") == 1
