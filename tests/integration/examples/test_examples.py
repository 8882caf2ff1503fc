"""The top-level scripts in `examples/`, run as a user would run them."""

import contextlib
import datetime
import importlib.util
import json
import os
import sqlite3
import sys
from pathlib import Path
from types import ModuleType
from zoneinfo import ZoneInfo

import pytest

from politics.testing import TwoWorkers, WorkerClock
from tests.support import warm
from tests.support.processes import ROOT, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

EXAMPLES = ROOT / "examples"
PORK = EXAMPLES / "pork_spending.py"
NIGHTLY = EXAMPLES / "nightly_report.py"
ANALYZER = EXAMPLES / "analyzer.py"
SHOP = EXAMPLES / "shop_jobs.py"
POLITICS = (sys.executable, "-c", "from politics.cli import main; main()")


def load(path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_pork_is_spent_exactly_once_when_the_leader_is_killed(tmp_path: Path, own_memcached: Memcached) -> None:
    env = {"PORK_FOLDER": str(tmp_path)}
    warm.run([sys.executable, PORK, "--fill"], env={**os.environ, **env}, check=True, timeout=DEADLINE)
    todo, spent = tmp_path / "queue", tmp_path / "spent"
    filled = {path.stem for path in todo.iterdir()}
    assert len(filled) == 100

    command = (*POLITICS, "run", f"{PORK}:PorkSpendingTokenWorker", "--servers", own_memcached.address)
    times = ("--iteration-length", "0.2", "--lease-ttl", "0.5")
    with contextlib.ExitStack() as stack:
        programs = [stack.enter_context(running(*command, *times, env=env)) for _ in range(3)]
        until(lambda: len(list(spent.iterdir())) >= 20)
        last = max(path.stem.split("-", 2)[2] for path in spent.iterdir())
        killed = int(last.rpartition("-")[2])
        next(program for program in programs if program.popen.pid == killed).kill()
        until(lambda: not list(todo.iterdir()))

    pieces = sorted(path.stem.rsplit("-", 2) for path in spent.iterdir())
    assert {piece for piece, _, _ in pieces} == filled
    assert len(pieces) == len(filled)
    assert len({pid for _, _, pid in pieces}) > 1


def test_pork_spending_runs_as_a_script_and_stops_gracefully(tmp_path: Path, old_store: str) -> None:
    env = {"PORK_FOLDER": str(tmp_path)}
    warm.run([sys.executable, PORK, "--fill"], env={**os.environ, **env}, check=True, timeout=DEADLINE)
    with running(sys.executable, PORK, "--store", old_store, env=env) as program:
        assert program.line("just spent").startswith(f"PID ({program.popen.pid}) just spent: $")
        assert program.stop() == 0


@pytest.mark.parametrize("script", [PORK, ANALYZER], ids=["pork", "analyzer"])
def test_scripts_pass_servers_to_their_worker(script: Path, old_store: str) -> None:
    command = [sys.executable, script, "--servers", "localhost:11211", "--store", old_store]
    done = warm.run(command, capture_output=True, text=True, timeout=DEADLINE)
    assert "BadStoreURL" in done.stderr, "a worker takes only one of the two"


def test_pork_spending_defaults_to_the_local_memcached() -> None:
    worker = load(PORK).PorkSpendingTokenWorker
    assert (worker.group, worker.iteration_length) == ("pork_spending_token_worker", 10)
    assert worker.store == "memcached://127.0.0.1:11211"


def test_price_list_readers_never_see_a_partial_write() -> None:
    env = {name: value for name, value in os.environ.items() if name != "POLITICS_STORE"}
    command = [sys.executable, "-m", "tests.support.programs.warm_parent", EXAMPLES / "price_list.py"]
    done = warm.run(command, env=env, capture_output=True, text=True, timeout=DEADLINE)
    assert (done.returncode, done.stderr) == (0, "")
    assert (done.stdout.count("read 10"), done.stdout.count("wrote 5")) == (3, 2)


def nightly(directory: Path) -> tuple[tuple[str, ...], dict[str, str]]:
    """Return the command and environment of a report worker that keeps its files in `directory`."""
    command = (*POLITICS, "run", f"{NIGHTLY}:NightlyReport", "--store", f"sqlite:///{directory}/leases.db")
    env = {"NIGHTLY_ARCHIVE": str(directory / "nightly.db"), "NIGHTLY_PACE": "0.3"}
    return (*command, "--lease-ttl", "0.5"), env


def trigger(directory: Path) -> None:
    command = (*POLITICS, "trigger", "nightly-report", "--store", f"sqlite:///{directory}/leases.db", "--wait", "0")
    warm.run(command, check=True, timeout=DEADLINE)


def reports(directory: Path) -> list[tuple[str, int]]:
    with contextlib.closing(sqlite3.connect(directory / "nightly.db")) as db:
        return db.execute("SELECT night, fence FROM reports").fetchall()


@pytest.mark.parametrize("wakes", [False, True], ids=["killed", "paused"])
def test_interrupted_report_is_written_once_by_the_next_leader(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    two_workers: TwoWorkers,
    fake_clock: WorkerClock,
    wakes: bool,
) -> None:
    monkeypatch.setenv("NIGHTLY_ARCHIVE", str(tmp_path / "nightly.db"))
    fake_clock.advance_to(datetime.datetime(2030, 6, 1, 1, 59, 59, tzinfo=ZoneInfo("Europe/Berlin")))
    first, _ = two_workers(load(NIGHTLY).NightlyReport)
    fake_clock.advance(3)
    fake_clock.pause(first)
    assert reports(tmp_path) == []
    fake_clock.advance(120)  # a failover in mid-run takes one and a half leases
    written = reports(tmp_path)
    assert [night for night, _ in written] == ["2030-06-01"]
    if wakes:
        fake_clock.resume(first)
        fake_clock.advance(30)
        assert reports(tmp_path) == written
    assert capsys.readouterr().out.count("wrote the report") == 1


def test_nightly_report_runs_a_trigger_sent_while_it_was_down(tmp_path: Path) -> None:
    command, env = nightly(tmp_path)
    with running(*command, env=env) as earlier:
        earlier.line("elected leader")
    trigger(tmp_path)
    with running(sys.executable, NIGHTLY, "--store", f"sqlite:///{tmp_path}/leases.db", env=env) as program:
        program.line("wrote the report")
        assert program.stop() == 0


def test_archive_rejects_a_stale_fencing_token(tmp_path: Path) -> None:
    module = load(NIGHTLY)
    with contextlib.closing(module.Archive(str(tmp_path / "nightly.db"))) as archive:
        archive.advance_fence(7)
        archive.advance_fence(8)
        with pytest.raises(module.StaleFence):
            archive.write("2030-01-01", "from yesterday", fence=7)
        assert not archive.has("2030-01-01")
        archive.write("2030-01-01", "from today", fence=8)
        assert archive.reports() == [("2030-01-01", "from today", 8)]


@pytest.mark.parametrize(
    ("tick", "night"),
    [
        ("2030-01-01T02:00:00+01:00", "2030-01-01"),  # two o'clock in Berlin
        ("2030-01-01T01:30:00+01:00", "2029-12-31"),  # triggered before
        ("2030-06-30T02:00:00+02:00", "2030-06-30"),  # two o'clock in summer
    ],
)
def test_report_date_comes_from_the_tick(tick: str, night: str) -> None:
    assert load(NIGHTLY).night_of(datetime.datetime.fromisoformat(tick)) == night


def test_paused_leader_cannot_write_to_the_table_or_the_file() -> None:
    command = [sys.executable, EXAMPLES / "fenced_writes.py"]
    run = warm.run(command, capture_output=True, text=True, timeout=DEADLINE, check=True)
    assert run.stdout.count("rejected: ") == 2
    assert all("again" not in line for line in run.stdout.splitlines()[-2:])


def test_shop_jobs_run_as_a_script(old_store: str) -> None:
    with running(sys.executable, SHOP, "--store", old_store) as program:
        program.line("takes the next order")
        program.line("measured at")
        assert program.stop() == 0


def test_two_workers_share_the_shop_jobs_and_survive_a_failure(
    capsys: pytest.CaptureFixture[str], two_workers: TwoWorkers, fake_clock: WorkerClock
) -> None:
    fake_clock.advance_to(datetime.datetime(2030, 6, 1, 2, 59, 55, tzinfo=ZoneInfo("Europe/Berlin")))
    first, _ = two_workers(load(SHOP).jobs)
    fake_clock.advance(10.5)
    output = capsys.readouterr().out
    assert output.count("writes the bills of 01 June") == 1
    assert output.count("takes the next order") == 10
    assert output.count("measured at") == 5
    fake_clock.pause(first)
    fake_clock.advance(60)
    assert capsys.readouterr().out.count("takes the next order") > 40


def test_letters_are_answered_in_order_per_customer(tmp_path: Path, old_store: str) -> None:
    letters, env = EXAMPLES / "letters.py", {"LETTERS_FOLDER": str(tmp_path / "letters")}
    write = (sys.executable, letters, "--write")
    command = (sys.executable, letters, "--store", old_store)
    with running(*command, env=env) as one:
        one.line("16 of 16 shards")
        with running(*POLITICS, "run", f"{letters}:Letters", *command[2:], env=env) as other:
            other.line("8 of 16 shards")
            warm.run(write, env={**os.environ, **env}, check=True, timeout=DEADLINE)
            until(lambda: len(list(tmp_path.glob("letters/*.answered"))) == 200, "all answers")
            assert (one.stop(), other.stop()) == (0, 0)
    answered = sorted((path.stat().st_ctime_ns, path.stem) for path in tmp_path.glob("letters/*"))
    for customer in {name.partition("-")[0] for _, name in answered}:
        assert [name for _, name in answered if name.startswith(customer)] == [f"{customer}-{n:02}" for n in range(20)]


def test_all_buckets_are_analyzed_when_a_worker_dies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, two_workers: TwoWorkers, fake_clock: WorkerClock
) -> None:
    monkeypatch.setenv("ANALYSIS_FOLDER", str(tmp_path))

    def results() -> list[dict[str, int]]:
        return [json.loads(path.read_text()) for path in tmp_path.glob("*.json")]

    analyzer = load(ANALYZER).Analyzer
    first, _ = two_workers(analyzer)
    fake_clock.advance(0.3)
    fake_clock.pause(first)
    assert 0 < len(results()) < 16
    fake_clock.advance(50)
    assert {result["slot"] for result in results()} == {1}
    assert sum(result["spent"] for result in results()) == sum(customer * 7 % 100 for customer in range(1000))
    fake_clock.advance(60)
    assert [result["slot"] for result in results()] == [2] * 16


def test_analyzer_runs_as_a_script(tmp_path: Path, old_store: str) -> None:
    env = {"ANALYSIS_FOLDER": str(tmp_path)}
    with running(sys.executable, ANALYZER, "--store", old_store, env=env) as program:
        program.line("analyzed bucket 0 of 16")
        assert program.stop() == 0
