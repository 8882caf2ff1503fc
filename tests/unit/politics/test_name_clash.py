"""A program may have a module of its own called `election` or `discovery`: then a sentence says which file it is."""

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


def failure(folder: Path, code: str = "from politics import TokenWorker") -> str:
    """Run code in a folder; the last line of its traceback."""
    command = [sys.executable, "-c", code]
    run = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=DEADLINE)
    return run.stderr.strip().rpartition("\n")[2]


@pytest.mark.parametrize("path", ["election/__init__.py", "election.py", "discovery.py", "discovery/__init__.py"])
def test_what_shadows_a_package_is_named(tmp_path: Path, path: str) -> None:
    """Whatever it contains, and whatever of `politics` is used."""
    file = tmp_path / path
    file.parent.mkdir(exist_ok=True)
    file.write_text("class Candidate: pass")
    name = Path(path).parts[0].removesuffix(".py")
    expected = (
        f"ImportError: politics needs its own package {name!r}, but {file} is imported in its place: rename that, or "
        "start the program from another folder"
    )
    assert failure(tmp_path) == expected
    assert failure(tmp_path, f"import {name}, politics; politics.StoreUnavailable") == expected


def test_discovery_says_the_same(tmp_path: Path) -> None:
    """It uses a few modules of `election`."""
    (tmp_path / "election.py").touch()
    for code in ("import discovery", "from discovery.tuples import TupleSpace"):
        assert f"'election', but {tmp_path / 'election.py'} is imported in its place" in failure(tmp_path, code)


def test_a_folder_that_is_no_package_shadows_nothing(tmp_path: Path) -> None:
    """Python goes on looking, and finds ours."""
    (tmp_path / "election").mkdir()
    assert failure(tmp_path) == ""


@pytest.mark.parametrize("name", ["election", "discovery"])
def test_a_package_that_was_installed_over_ours_is_named(tmp_path: Path, name: str) -> None:
    """Or one that is missing: the index has packages of both names."""
    for package in ("politics", "election", "discovery"):
        # Other tests may be compiling a module: that file has another name before it is whole, and would be missing.
        shutil.copytree(ROOT / package, tmp_path / package, ignore=shutil.ignore_patterns("*.pyc.*"))
    assert failure(tmp_path) == ""
    shutil.rmtree(tmp_path / name)
    (tmp_path / name).mkdir()
    (tmp_path / name / "__init__.py").touch()
    assert f"{name!r}, but another distribution has been installed over it in {tmp_path}" in failure(tmp_path)


ABANDONED = """
import os, politics
from election.clock import SystemClock
from politics.ops.command.process_group import RunningCommand
assert ".zip" in politics.__file__ and politics.TokenWorker
RunningCommand(["sleep", "99"], os.environ, SystemClock().now() + 99)
os._exit(0)
"""


def test_our_packages_work_from_a_zip_file(tmp_path: Path) -> None:
    """Nothing there is a file. A command of `politics lock` has its watchdog, which ends it after `politics lock`."""
    with zipfile.ZipFile(tmp_path / "library.zip", "w") as library:
        for package in ("politics", "election", "discovery"):
            for file in (ROOT / package).rglob("*.py"):
                library.write(file, file.relative_to(ROOT))
    command, env = [sys.executable, "-c", ABANDONED], os.environ | {"PYTHONPATH": str(tmp_path / "library.zip")}
    # This returns when nobody has the output open any more: not before the command has ended.
    run = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, timeout=DEADLINE)
    assert (run.returncode, run.stderr) == (0, b"")


def test_politics_run_works_beside_such_a_file(tmp_path: Path) -> None:
    """The command has imported ours before it looks into the folder of the worker."""
    (tmp_path / "discovery.py").touch()
    (tmp_path / "election.py").touch()
    (tmp_path / "jobs.py").write_text("from politics import TokenWorker\nclass Job(TokenWorker): pass")
    for target in ("jobs.py:Job", "jobs:Job"):
        ended = politics("run", target, "--store", "memory://", cwd=tmp_path)
        assert (ended.status, "Job needs a group" in ended.err) == (2, True)
