"""`politics run app/jobs.py` names the sibling that hides a driver, or a module that an isolated run needs."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import DEADLINE

WORKER = """
from politics import TokenWorker

class Mailer(TokenWorker):
    group = "mailer"
    announce = False

    def perform(self, term):
        pass
"""
REDIS = ("--store", "redis://127.0.0.1:1")


def failure(root: Path, files: dict[str, str], *words: str, package: str = "app") -> tuple[int, str]:
    """Write a package, and return the exit code of `politics run` and the last line of its error."""
    for name, text in {"__init__.py": "", "jobs.py": WORKER, "models.py": "", "types.py": "", **files}.items():
        file = root / package / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    command = [sys.executable, "-P", "-m", "politics", "run", *words]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=DEADLINE)
    return done.returncode, done.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("name", "text", "expected_status"),
    [
        ("redis/__init__.py", "", 2),
        ("redis.py", "from . import models", 2),
        ("redis.py", "import redis\nclient = redis.Redis()", 1),
    ],
    ids=["package", "relative import", "imports itself"],
)
def test_sibling_that_hides_the_driver_is_named(tmp_path: Path, name: str, text: str, expected_status: int) -> None:
    status, error = failure(tmp_path, {name: text}, "app/jobs.py", *REDIS)
    assert status == expected_status
    assert "`politics run app.jobs`" in error
    assert "app/redis" in error
    assert "types.py" not in error


def test_sibling_that_breaks_an_isolated_run_is_named(tmp_path: Path) -> None:
    options = ("--isolate-runs", "--store", "sqlite:///store.db")
    status, error = failure(tmp_path, {}, "src/app/jobs.py:Mailer", *options, package="src/app")
    assert status == 2
    assert f"`politics run app.jobs:Mailer` in {tmp_path / 'src'}" in error
    assert "app/types.py" in error
    assert "models.py" not in error


@pytest.mark.parametrize("jobs", ["import redis, nonsense", f"import redis\n{WORKER}"], ids=["import", "URL"])
def test_other_errors_get_no_hint(tmp_path: Path, jobs: str) -> None:
    _, error = failure(tmp_path, {"redis.py": "", "jobs.py": jobs}, "app/jobs.py", "--store", "nonsense://")
    assert "nonsense" in error
    assert "app.jobs" not in error
