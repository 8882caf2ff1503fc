"""The tests themselves follow the rules in CONTRIBUTING.md."""

import ast
import re
import subprocess
import sys

import pytest

from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.slow


def imported_test_files(source):
    """Return the test files that the source imports, or imports a name from."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            names += [alias.name for alias in node.names]
        if isinstance(node, ast.ImportFrom) and node.module:
            names.append(node.module)
    return [name for name in names if name.rpartition(".")[2].startswith("test_")]


@pytest.mark.parametrize(
    "source",
    [
        "import tests.contract.test_redis",
        "from tests.contract import test_redis",
        "from tests.contract.test_redis import client",
        "def connect():\n    from .test_redis import client",
    ],
)
def test_each_form_of_import_is_noticed(source):
    assert imported_test_files(source)


def test_nothing_imports_a_test_file():
    sources = {path: path.read_text() for path in ROOT.glob("tests/**/*.py")}
    importers = [str(path.relative_to(ROOT)) for path, source in sources.items() if imported_test_files(source)]
    assert importers == [], "move the shared code to tests/support"


def test_each_opt_out_from_pauses_gives_a_reason():
    without_reason = re.compile(r"mark\.real_time(?!\(\s*reason=)")
    assert [path.name for path in ROOT.glob("tests/**/*.py") if without_reason.search(path.read_text())] == []


def test_contributing_names_every_directory():
    text = (ROOT / "CONTRIBUTING.md").read_text()
    directories = {path.parent.name for path in ROOT.glob("tests/*/*.py")}
    assert {name for name in directories if f"`{name}`" not in text} == set()


@pytest.mark.parametrize(("body", "status"), [("pass", 0), ("pytest.skip()", 1), ("pytest.xfail()", 1)])
def test_no_skips_option_fails_a_parallel_run_with_a_skipped_test(body, status, tmp_path):
    (tmp_path / "test_one.py").write_text(f"import pytest\ndef test_one(): {body}")
    our_settings = ["-c", "pyproject.toml", "-p", "tests.conftest"]
    command = [sys.executable, "-m", "pytest", *our_settings, "-n", "1", "--no-skips", tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == status, done.stdout + done.stderr
