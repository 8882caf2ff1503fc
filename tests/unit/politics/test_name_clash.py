"""An application module called `election` or `discovery` gives an error that names the file."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.commands import politics
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.slow


def failure(folder: Path, code: str = "from politics import Registry") -> str:
    """Run code in a directory, and return the last line of its traceback."""
    command = [sys.executable, "-c", code]
    run = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=DEADLINE)
    return run.stderr.strip().rpartition("\n")[2]


@pytest.mark.parametrize("path", ["election/__init__.py", "election.py", "discovery.py", "discovery/__init__.py"])
def test_shadowing_module_is_named(tmp_path: Path, path: str) -> None:
    file = tmp_path / path
    file.parent.mkdir(exist_ok=True)
    file.write_text("class Candidate: pass")
    name = Path(path).parts[0].removesuffix(".py")
    expected = f"ImportError: politics needs its package {name!r}, but {file} shadows it"
    assert failure(tmp_path).startswith(expected)
    assert failure(tmp_path, f"import {name}, politics; politics.ServiceNotFound").startswith(expected)


def test_own_discovery_module_blocks_only_what_needs_ours(tmp_path: Path) -> None:
    (tmp_path / "discovery.py").write_text("OWN = True")
    works = """
import discovery
from politics import Lock, Scheduler, TokenWorker, lead
jobs = Scheduler("shop", store="memory://", announce=False)
jobs.every(60)(print)
with Lock("a", store="memory://"), jobs:
    assert discovery.OWN
"""
    assert failure(tmp_path, works) == ""
    for code in (works.replace("announce=False", "announce=True"), "from politics import Shared"):
        assert str(tmp_path / "discovery.py") in failure(tmp_path, code)


def test_discovery_reports_the_same_clash(tmp_path: Path) -> None:
    (tmp_path / "election.py").touch()
    for code in ("import discovery", "from discovery.tuples import TupleSpace"):
        assert str(tmp_path / "election.py") in failure(tmp_path, code)


def test_plain_directory_shadows_nothing(tmp_path: Path) -> None:
    (tmp_path / "election").mkdir()
    assert failure(tmp_path) == ""


@pytest.mark.parametrize("name", ["election", "discovery"])
def test_overwritten_or_missing_package_is_named(tmp_path: Path, name: str) -> None:
    for package in ("politics", "election", "discovery"):
        # Other tests may be compiling a module, whose temporary file would vanish during the copy.
        shutil.copytree(ROOT / package, tmp_path / package, ignore=shutil.ignore_patterns("*.pyc.*"))
    assert failure(tmp_path) == ""
    shutil.rmtree(tmp_path / name)
    (tmp_path / name).mkdir()
    (tmp_path / name / "__init__.py").touch()
    assert f"{name!r}, but another distribution has overwritten it in {tmp_path}" in failure(tmp_path)


ABANDONED = """
import os, politics
from election.clock import SystemClock
from politics.cli.child.process_group import RunningCommand
assert ".zip" in politics.__file__ and politics.TokenWorker
RunningCommand(["sleep", "99"], os.environ, SystemClock().now() + 99)
os._exit(0)
"""


def test_packages_work_from_a_zip_file(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "library.zip", "w") as library:
        for package in ("politics", "election", "discovery"):
            for file in (ROOT / package).rglob("*.py"):
                library.write(file, file.relative_to(ROOT))
    command, env = [sys.executable, "-c", ABANDONED], os.environ | {"PYTHONPATH": str(tmp_path / "library.zip")}
    # This returns only when the output is closed, i.e. after the command has exited.
    run = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, timeout=DEADLINE)
    assert (run.returncode, run.stderr) == (0, b"")


def test_politics_run_works_next_to_a_shadowing_file(tmp_path: Path) -> None:
    (tmp_path / "discovery.py").touch()
    (tmp_path / "election.py").touch()
    (tmp_path / "jobs.py").write_text("from politics import TokenWorker\nclass Job(TokenWorker): pass")
    for target in ("jobs.py:Job", "jobs:Job"):
        ended = politics("run", target, "--store", "memory://", cwd=tmp_path)
        assert (ended.status, "Job needs a group" in ended.err) == (2, True)


@pytest.mark.parametrize("code", ["import discovery", "def job():\n    from discovery import scan", "import helper"])
def test_politics_run_refuses_to_replace_a_module_that_is_used(tmp_path: Path, code: str) -> None:
    (tmp_path / "discovery.py").write_text("def scan(): pass")
    (tmp_path / "helper.py").write_text("import discovery as network")
    (tmp_path / "jobs.py").write_text(f"{code}\nfrom politics import TokenWorker\nclass Job(TokenWorker): pass")
    ended = politics("run", "jobs.py:Job", "--store", "memory://", cwd=tmp_path)
    assert ended.status == 2
    assert "Rename" in ended.err
    assert "needs a group" not in ended.err


def test_python_m_politics_works_next_to_a_shadowing_file(tmp_path: Path) -> None:
    (tmp_path / "discovery.py").touch()
    command = [sys.executable, "-m", "politics", "next", "@daily"]
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=DEADLINE).returncode == 0
