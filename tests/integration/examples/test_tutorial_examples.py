"""The application in examples/shop works as the manual says."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from politics import Lock, NotElected
from tests.support.commands import politics
from tests.support.processes import ROOT, run, running
from tests.support.waiting import DEADLINE

SHOP = ROOT / "examples/shop"
UNITS = {"shop/jobs": "shop-jobs.service", "shop/prices": "shop-prices.service"}


@pytest.fixture(autouse=True)
def project(tmp_path: Path, old_store: str, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Work in a copy of the application, with the variables of its deployment."""
    copy = shutil.copytree(SHOP, tmp_path / "project", ignore=shutil.ignore_patterns("__pycache__"))
    monkeypatch.chdir(copy)
    monkeypatch.setenv("POLITICS_STORE", old_store)
    monkeypatch.setenv("POLITICS_SHARED_KEY", "0123456789abcdef" * 4)
    return copy


def script(path: str) -> list[str]:
    return [sys.executable, "-m", path.replace("/", ".")]


def unit_text(module: str) -> str:
    """Return the systemd unit of a module, for this test's virtual environment."""
    return (SHOP / "deploy" / UNITS[module]).read_text().replace("/srv/shop/.venv", sys.prefix)


def unit_command(module: str) -> list[str]:
    (command,) = re.findall(r"^ExecStart=(.*)$", unit_text(module), re.MULTILINE)
    return command.split()


def test_its_own_tests_pass(project: Path) -> None:
    assert "5 passed" in run(sys.executable, "-m", "pytest", "tests", cwd=project)


def test_jobs_run_and_recover_from_an_outage_of_the_warehouse() -> None:
    Path("warehouse-down").touch()
    with running(*unit_command("shop/jobs")) as worker:
        worker.line("the warehouse does not answer")
        Path("warehouse-down").unlink()
        assert politics("trigger", "shop/bill", "--wait", DEADLINE).status == 0
        worker.line("writing the bills of 2")
        worker.line("sent order 2")
        assert worker.stop() == 0


def test_stocktake_holds_the_lock_until_enter_is_pressed() -> None:
    with subprocess.Popen(script("shop/stocktake"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as stocktake:
        assert stocktake.stdout.read(1), "it exited without a prompt"
        with pytest.raises(NotElected):
            Lock("stock").acquire(timeout=0)
        stocktake.communicate(b"\n", timeout=DEADLINE)
    assert stocktake.returncode == 0
    assert not Lock("stock").locked()


def test_checkout_works_after_one_of_two_providers_is_killed(project: Path) -> None:
    with running(*unit_command("shop/prices")) as first, running(*unit_command("shop/prices")) as second:
        first.line("serving prices")
        second.line("serving prices")
        first.kill()
        assert run(*script("shop/checkout"), cwd=project) == "230 cents\n"


@pytest.mark.parametrize("module", UNITS)
def test_unit_is_valid(module: str, tmp_path: Path) -> None:
    unit = tmp_path / UNITS[module]
    unit.write_text(unit_text(module))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr
    assert unit.name not in done.stderr  # an unknown setting is only a warning


def test_reader_who_saves_each_file_ends_up_with_the_example() -> None:
    pages = "".join(page.read_text() for page in ROOT.glob("docs/tutorial-*.md"))
    pages = pages.replace("/etc/systemd/system/", "deploy/")
    saved = dict(re.findall(r"Save this as\s`(\S+)`:\n\n```\w+\n(.*?)^```$", pages, re.MULTILINE | re.DOTALL))
    files = [*SHOP.glob("*/[!_]*.py"), *SHOP.glob("deploy/*")]
    docstring = re.compile(r'\A""".*"""\n+')
    assert saved == {str(file.relative_to(SHOP)): docstring.sub("", file.read_text()) for file in files}
