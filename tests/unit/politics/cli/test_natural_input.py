"""What people naturally type on the command line works, or the error names the right command."""

import json
from pathlib import Path
from typing import Any

import pytest

from politics import Scheduler, run_history
from politics.cli.output.usage import Command
from politics.cli.schedules import parse_instant
from tests.support.commands import politics
from tests.support.waiting import until

MAILER = """
from politics import TokenWorker

class Base(TokenWorker):
    announce = False

class Mailer(Base):
    group = "mailer"
    schedule = "@daily"

    def perform(self):
        raise SystemExit(7)

Alias = Mailer
"""
SHOP = "from politics import Scheduler\njobs = Scheduler('shop')\njobs.every(60)(print)"
TASKS = "from politics.jobs import Jobs\njobs = Jobs('sqlite:///jobs.db')"


def test_target_needs_no_name_if_there_is_one_choice(tmp_path: Path) -> None:
    (tmp_path / "lone_mailer.py").write_text(MAILER.replace('schedule = "@daily"', ""))
    (tmp_path / "lone_shop.py").write_text(SHOP)
    assert politics("run", "lone_mailer.py", "--store", "memory://lone", cwd=tmp_path).status == 7
    assert politics("next", "lone_shop.py", cwd=tmp_path).status == 0


@pytest.mark.parametrize(
    ("words", "code", "advice"),
    [
        ("run natural.py", MAILER + SHOP, "Mailer, jobs"),
        ("run natural.py", "", "does not have a worker"),
        ("run natural.py", TASKS, "politics work natural.py"),
        ("work natural.py:jobs", SHOP, "politics run natural.py:jobs"),
        ("work natural.py", MAILER, "politics run natural.py"),
        ("next billing", "", "politics status billing"),
        ("next shop/bill", "", "politics status shop/bill"),
    ],
    ids=["several", "none", "queue", "scheduler", "worker", "group", "job"],
)
def test_error_names_the_right_command(tmp_path: Path, words: str, code: str, advice: str) -> None:
    (tmp_path / "natural.py").write_text(code)
    ended = politics(*words.split(), cwd=tmp_path)
    assert ended.status == 2
    assert advice in ended.said


def test_history_without_a_name_lists_every_run(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/leases.db"
    assert politics("history", "--store", store, "--json").out.strip() == "[]"
    for name in ("shop", "bank"):
        jobs = Scheduler(name, store=store, announce=False)
        jobs.every("1d", at_start=True, name="job")(lambda: None)
        with jobs:
            until(lambda name=name: run_history(name, store=store), "a run")
    runs = json.loads(politics("history", "--store", store, "--json").out)
    assert [run["group"] for run in runs] == ["bank/job", "shop/job"]
    assert "shop/job" in politics("history", "--store", store).out


@pytest.mark.parametrize("words", ["history -n", "history --since", "run", "run x.py:X --lease-ttl", "next"])
def test_error_quotes_at_most_a_line(words: str) -> None:
    ended = politics(*words.split(), "wrong\n" * 1000)
    assert ended.status == 2
    assert len(ended.err) < 500


def test_commands_survive_a_change_in_typers_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    real = Command.make_parser

    def changed(self: Command, ctx: Any) -> Any:
        """Work only for typer's own call, which is the first."""
        monkeypatch.setattr(Command, "make_parser", None)
        return real(self, ctx)

    monkeypatch.setattr(Command, "make_parser", changed)
    assert politics("next", "@daily").status == 0


@pytest.mark.parametrize(
    ("target", "is_module", "is_group"), [("acme.nightly", True, False), ("acme", True, True), ("mail.eu", False, True)]
)
def test_next_asks_for_the_name_in_a_module(tmp_path: Path, target: str, is_module: bool, is_group: bool) -> None:
    (tmp_path / "acme").mkdir()
    (tmp_path / "acme/__init__.py").write_text("raise SystemExit(9)")
    (tmp_path / "acme/nightly.py").write_text(MAILER)
    outcome = politics("next", target, cwd=tmp_path)
    assert outcome.status == 2
    assert (f"{target}:NAME" in outcome.err) is is_module
    assert ("status" in outcome.err) is is_group


def test_next_loads_a_file_whose_path_has_a_space(tmp_path: Path) -> None:
    (tmp_path / "My Shop").mkdir()
    (tmp_path / "My Shop/spaced_mailer.py").write_text(MAILER)
    assert len(json.loads(politics("next", "My Shop/spaced_mailer.py", "-n", 2, "--json", cwd=tmp_path).out)) == 2


@pytest.mark.parametrize(
    ("target", "keyword"), [("My Shop/missing.py", "file"), ("0 3 * * * job.py", "crontab"), ('"@daily"', "quotes")]
)
def test_next_tells_a_missing_file_from_an_invalid_schedule(tmp_path: Path, target: str, keyword: str) -> None:
    outcome = politics("next", target, cwd=tmp_path)
    assert outcome.status != 0
    assert keyword in outcome.said


def test_tick_keeps_its_exact_millisecond() -> None:
    ticks = [parse_instant(f"2038-06-01T00:00:00.{ms:03}Z", "--tick") for ms in range(1000)]
    assert [tick % 1000 for tick in ticks] == [*range(1000)]
