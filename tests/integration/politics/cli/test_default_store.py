"""What a command or a lock says when it falls back to the default SQLite file."""

import functools
import logging
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from politics import Lock, ShardWorker, TokenWorker, run_history
from tests.support.commands import politics
from tests.support.processes import running
from tests.support.servers.memcached import Memcached

NOTICE = "no store is configured"
SHOP = """
from politics import Lock, Scheduler

jobs = Scheduler("shop", lease_ttl=3, announce=False)


@jobs.every(1)
def count(term):
    for name in ("stock", f"order {term.fence}"):
        with Lock(name, ttl=1):
            pass
    print("counted", flush=True)
"""


@pytest.fixture(autouse=True)
def _without_a_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("POLITICS_INTERFACES", "203.0.113.1")
    for variable in ("XDG_STATE_HOME", "POLITICS_STORE"):
        monkeypatch.delenv(variable, raising=False)


def log_of_two_runs(folder: Path, *options: str) -> str:
    script = folder / "shop.py"
    script.write_text(SHOP)
    with running(sys.executable, "-m", "politics", "run", str(script), *options) as process:
        process.line("counted")
        process.line("counted")
        assert process.stop() == 0
        return process.result()[1]


@pytest.mark.parametrize("isolation", ["--no-isolate-runs", "--isolate-runs"])
def test_local_lock_names_both_stores_once(tmp_path: Path, own_memcached: Memcached, isolation: str) -> None:
    log = log_of_two_runs(tmp_path, "--store", own_memcached.url, isolation)
    (warning,) = [line for line in log.splitlines() if "POLITICS_STORE" in line]
    (file,) = tmp_path.rglob("politics.db")
    for part in ("WARNING", "'stock'", str(file), f":{own_memcached.port}"):
        assert part in warning
    assert NOTICE not in log


def test_isolated_runs_do_not_repeat_the_notice(tmp_path: Path) -> None:
    assert log_of_two_runs(tmp_path, "--isolate-runs").count(NOTICE) == 1


@pytest.mark.parametrize("kind", [TokenWorker, functools.partial(ShardWorker, shards=2)], ids=["token", "shard"])
def test_lock_warning_has_no_password(kind: Callable[..., object], caplog: pytest.LogCaptureFixture) -> None:
    kind(group="shop", store="memcached://app:hunter2@localhost")
    Lock("stock").locked()
    assert "localhost" in caplog.text
    assert "hunter2" not in caplog.text


def test_lock_with_a_store_gets_no_warning(
    old_store: str, own_log: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    TokenWorker(group="shop", store="memcached://localhost")
    Lock("stock", store=old_store).locked()
    monkeypatch.setenv("POLITICS_STORE", old_store)
    Lock("stock").locked()
    assert not [record for record in own_log.records if record.name == "election" and record.levelno >= logging.WARNING]


@pytest.mark.parametrize("command", ["doctor", "history shop", "trigger shop"])
def test_command_gives_the_notice_once(command: str) -> None:
    result = politics(*command.split())
    assert (result.out + result.err).count(NOTICE) == 1


def test_run_history_accepts_the_long_name_that_a_lock_was_given() -> None:
    name = "report for " + "a long company name " * 5
    assert politics("lock", name, "--ttl", "3", "--", "true").status == 0
    assert [run.outcome for run in run_history(name)] == ["done"]


def test_history_asks_for_the_workers_store_instead_of_a_worker() -> None:
    outcome = politics("history", "mailer")
    assert outcome.status == 1
    assert "--servers" in outcome.err
    assert "start a worker" not in outcome.err


def test_status_without_workers_points_to_services() -> None:
    assert "`politics services`" in politics("status").out
