"""The checks for mistakes in a job find none in the examples."""

import os
import re
import sys
from pathlib import Path

import pytest

from tests.support import warm
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

DEFINES_JOBS = re.compile(r"^\w+ = Scheduler\(|^class \w+\((Token|StaticQueue|Shard)Worker\)", re.MULTILINE)
EXAMPLES = [path for path in sorted(ROOT.glob("examples/**/*.py")) if DEFINES_JOBS.search(path.read_text())]
ASGI_EXAMPLES = [path for path in sorted(ROOT.glob("examples/**/*.py")) if "\napp = FastAPI(" in path.read_text()]

ENTER_LIFESPAN = """
import runpy, sys
from fastapi.testclient import TestClient

with TestClient(runpy.run_path(sys.argv[1])["app"]):
    pass
"""

START_WORKERS = """
import importlib, logging, os, sys
from politics import Scheduler
from politics.runtime.daemon import Daemon
from politics.testing import Rehearsal

folder, name = sys.argv[1:]
sys.path.insert(0, folder)
logging.basicConfig(level=logging.INFO)
if folder.endswith("django_shop"):
    os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
    importlib.import_module("django").setup()

with Rehearsal():
    for value in list(vars(importlib.import_module(name)).values()):
        if isinstance(value, Scheduler):
            value.start()
            print("started")
        elif isinstance(value, type) and issubclass(value, Daemon) and value.__module__ == name:
            value().start()
            print("started")
"""


def start_workers(path: Path, cwd: Path) -> str:
    """Start and stop the workers that a file defines, and return their log."""
    folder = next(parent for parent in path.parents if not (parent / "__init__.py").exists())
    module = ".".join(path.relative_to(folder).with_suffix("").parts)
    command = [sys.executable, "-c", START_WORKERS, str(folder), module]
    done = warm.run(command, cwd=cwd, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr
    assert "started" in done.stdout
    return str(done.stderr)


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: str(path.relative_to(ROOT)))
def test_example_starts_without_a_warning(path: Path, tmp_path: Path) -> None:
    log = start_workers(path, tmp_path)
    assert "WARNING" not in log
    assert "keeps the default" not in log


def test_mistake_in_an_example_would_be_noticed(tmp_path: Path) -> None:
    example = tmp_path / "mistake.py"
    example.write_text(
        "from politics import TokenWorker\nclass Report(TokenWorker):\n"
        "    group = 'report'\n    timeout = 60\n    def perform(self, term): ...\n"
    )
    assert "WARNING" in start_workers(example, tmp_path)


def enter_lifespan(path: Path, store: str, cwd: Path) -> str:
    """Start and stop an application, and return its log."""
    command = [sys.executable, "-c", ENTER_LIFESPAN, str(path)]
    environment = os.environ | {"POLITICS_STORE": store}
    done = warm.run(command, cwd=cwd, env=environment, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr
    return str(done.stderr)


@pytest.mark.parametrize("path", ASGI_EXAMPLES, ids=lambda path: str(path.relative_to(ROOT)))
def test_application_starts_without_a_warning(path: Path, old_store: str, tmp_path: Path) -> None:
    assert "WARNING" not in enter_lifespan(path, old_store, tmp_path)
