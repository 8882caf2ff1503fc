"""A file that a command names is imported once, so every module sees the same objects."""

import contextlib
import sys

import pytest

from tests.support.processes import running

pytestmark = pytest.mark.slow

JOBS = "added = []\n"
LOAD = """
import sys
from politics.cli.loading.importing import import_application
sys.path += sys.argv[2:]
module = import_application(sys.argv[1])
assert import_application(sys.argv[1]) is module
print(module.added)
"""


def load(root, files, importable=True):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    target = next(root.rglob("jobs.py"))
    with running(sys.executable, "-c", LOAD, target, *[root] * importable) as process:
        return process.result()


def adds(statement):
    return f"{statement}\nadded.append('report')"


ABSOLUTE = {"app/jobs.py": f"{JOBS}import app.reports", "app/reports.py": adds("from app.jobs import added")}
PACKAGE = {"app/__init__.py": ""}
LAYOUTS = {
    "package": PACKAGE | ABSOLUTE,
    "namespace package": ABSOLUTE,
    "attribute": PACKAGE | ABSOLUTE | {"app/reports.py": adds("import app.jobs\nadded = app.jobs.added")},
    "imported by __init__": ABSOLUTE | {"app/__init__.py": "import app.reports", "app/jobs.py": JOBS},
    "relative": PACKAGE | ABSOLUTE | {"app/jobs.py": f"{JOBS}from . import reports"},
    "sibling": PACKAGE | {"app/jobs.py": f"{JOBS}import reports", "app/reports.py": adds("from jobs import added")},
    "nested": {
        **PACKAGE,
        "app/cron/jobs.py": f"{JOBS}import app.reports",
        "app/reports.py": adds("from app.cron.jobs import added"),
    },
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_other_modules_add_to_the_same_object(layout, tmp_path):
    assert load(tmp_path, LAYOUTS[layout]) == (0, "['report']")


def test_package_that_is_not_on_the_path(tmp_path):
    assert load(tmp_path, LAYOUTS["package"], importable=False) == (0, "['report']")


def test_file_named_like_its_package(tmp_path):
    files = {
        "jobs/__init__.py": "",
        "jobs/jobs.py": f"{JOBS}import jobs.reports",
        "jobs/reports.py": adds("from jobs.jobs import added"),
    }
    assert load(tmp_path, files) == (0, "['report']")


def test_file_still_loads_if_its_package_does_not(tmp_path):
    status, output = load(tmp_path, {"app/__init__.py": "import missing", "app/jobs.py": JOBS})
    assert status == 0
    assert "missing" in output


def next_ticks_of(target, directory):
    with contextlib.chdir(directory), running(sys.executable, "-m", "politics", "next", target) as process:
        return process.result()


def test_second_copy_of_a_scheduler_is_refused_with_a_target_that_works(tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/jobs.py").write_text(
        "import sys, politics\n"
        "jobs = politics.Scheduler('shop')\n"
        "jobs.cron('@daily', name='bill')(print)\n"
        f"sys.path.append({str(tmp_path)!r})\n"
        "import app.reports\n"
    )
    (tmp_path / "app/reports.py").write_text("from app.jobs import jobs\njobs.cron('@daily', name='report')(print)")
    status, output = next_ticks_of("jobs.py", tmp_path / "app")
    assert status == 2
    assert "app.jobs:jobs" in output
    status, output = next_ticks_of("app.jobs:jobs", tmp_path)
    assert status == 0
    assert "shop/report" in output
