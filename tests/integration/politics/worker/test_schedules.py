"""Scheduled workers with real processes, stores, signals and wrong clocks."""

import contextlib
import itertools
import json
import re
import shlex
import signal
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from election import Candidate, LeasePolicy, open_register
from election.clock import wall_ms
from politics import Term, TokenWorker
from tests.support import commands
from tests.support.harness import Event, MakeStage, Process, Stage
from tests.support.processes import Process as Command
from tests.support.processes import running
from tests.support.servers.memcached import Memcached
from tests.support.ticks import EACH_SECOND, SECOND, check_each_second, ends, instant, make_ticking
from tests.support.waiting import SOON, until

BILLS = """
from politics import TokenWorker

class Bills(TokenWorker):
    group = "bills"
    schedule = "30 2 * * *"
    timezone = "Europe/Berlin"
    jitter = 60

    def perform(self, term):
        print("billed", term.tick, flush=True)

class Prompt(Bills):
    jitter = 0

class Slots(TokenWorker):
    group = "slots"

class Broken(Bills):
    schedule = "nonsense"
"""


def starts(stage: Stage) -> list[Event]:
    """Return the ticks that started, in order."""
    return stage.events("tick", kind="slot_started")


def skips(stage: Stage) -> list[Event]:
    return stage.events("tick", kind="slots_skipped")


def begins(stage: Stage, after: float, **fields: Any) -> tuple[Process, Event]:
    """Wait for the first tick that starts after this time."""
    event = stage.wait("tick", after=after, kind="slot_started", **fields)
    return stage.processes[event["who"]], event


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM])
def test_ticks_continue_after_failover(make_stage: MakeStage, old_store: str, how: signal.Signals) -> None:
    stage = make_ticking(make_stage, old_store)
    stage.start(seconds=3600.0)
    leader, begun = begins(stage, after=0.0)
    stage.start()
    gone = leader.send(how)
    successor, again = begins(stage, after=gone)
    assert successor is not leader
    assert (again["tick"], again["takeover"]) == (begun["tick"], True)
    if how == signal.SIGSTOP:
        woken = leader.send(signal.SIGCONT)
        until(lambda: ends(stage, begun), "its end")
        assert stage.wait("lost", after=woken, who=leader.name)
    elif how == signal.SIGTERM:
        assert leader.wait() == 0
    _, following = begins(stage, after=again["t"])
    assert not following["takeover"]
    begins(stage, after=following["t"])
    check_each_second(stage)
    assert stage.log(successor.name, f"running tick {begun['tick']}, ")


def test_ticks_continue_during_a_store_restart(make_stage: MakeStage, own_memcached: Memcached) -> None:
    stage = make_ticking(make_stage, own_memcached.url, lease_ttl=4.0)
    stage.start(2)
    _, first = begins(stage, after=0.0)
    own_memcached.restart()
    _, after = begins(stage, after=first["t"] + 3.0)
    assert after["fence"] == first["fence"]
    check_each_second(stage)
    begun = [event["tick"] for event in starts(stage)]
    assert len(begun) == len(set(begun))


class Clock:
    """A settable wall clock that the workers share."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def set(self, text: str) -> None:
        new = self.path.with_suffix(".new")
        new.write_text(str(int(instant(text).timestamp() * 1000) - wall_ms()))
        new.replace(self.path)  # atomic, so no worker reads a partial number

    def wait(self, text: str) -> None:
        moment = instant(text).timestamp() * 1000
        until(lambda: wall_ms() + int(self.path.read_text()) >= moment, text)


@pytest.fixture
def clock(tmp_path: Path) -> Clock:
    """A clock that shows 00:30."""
    clock = Clock(tmp_path / "clock")
    clock.set("2030-01-01T00:30:00Z")
    return clock


def hourly(make_stage: MakeStage, store: str, clock: Clock, **options: Any) -> Stage:
    """A stage for workers that run every hour."""
    return make_ticking(make_stage, store, schedule="@hourly", seconds=0.0, clock=str(clock.path), **options)


def start_before_one(stage: Stage, clock: Clock, count: int = 1, **options: Any) -> Process:
    """Start workers, advance the clock to 01:00 once there is a leader, and return the leader."""
    stage.start(count, **options)
    leader, _ = stage.elected()
    clock.set("2030-01-01T00:59:59.800Z")
    return leader


def hours(stage: Stage, kind: str = "slot_started") -> list[int]:
    """Return the hours of the ticks that these events report."""
    return [instant(event["tick"]).hour for event in stage.events("tick", kind=kind)]


@pytest.mark.parametrize(
    ("options", "run", "skipped", "reason"),
    [
        ({}, [6], [(5, 4)], "a later one is run"),
        ({"catch_up": "all"}, [2, 3, 4, 5, 6], [], ""),
        ({"catch_up": "skip"}, [], [(6, 5)], "it was missed"),
        ({"catch_up": "all", "deadline": 9000}, [5, 6], [(4, 3)], "it could not begin within its deadline"),
        ({"deadline": 1200}, [], [(6, 5)], "it could not begin within its deadline"),
    ],
)
def test_catch_up_after_downtime(
    make_stage: MakeStage,
    old_store: str,
    clock: Clock,
    options: dict[str, Any],
    run: list[int],
    skipped: list[tuple[int, int]],
    reason: str,
) -> None:
    stage = hourly(make_stage, old_store, clock, lease_ttl=10.0, **options)
    first = start_before_one(stage, clock)
    stage.wait("tick", kind="slot_done")
    assert first.send(signal.SIGTERM)
    assert first.wait() == 0
    clock.set("2030-01-01T06:30:00Z")
    stage.start()
    until(lambda: hours(stage)[1:] == run and len(skips(stage)) == len(skipped), "what was missed")
    assert [(instant(e["tick"]).hour, e["count"]) for e in skips(stage)] == skipped
    assert all(reason in event["reason"] for event in skips(stage))
    clock.set("2030-01-01T06:59:59.800Z")
    until(lambda: hours(stage, "slot_done") == [1, *run, 7], "the next one")
    assert not any(event["takeover"] for event in starts(stage))


def test_clock_set_back_fires_nothing_twice(make_stage: MakeStage, old_store: str, clock: Clock) -> None:
    stage = hourly(make_stage, old_store, clock)
    leader = start_before_one(stage, clock, count=2)
    stage.wait("tick", kind="slot_done")
    clock.set("2030-01-01T00:59:59.800Z")
    clock.wait("2030-01-01T01:00:01Z")
    clock.set("2030-01-01T00:30:00Z")
    gone = leader.send(signal.SIGKILL)
    stage.elected(after=gone)
    clock.set("2030-01-01T00:59:59.800Z")
    clock.wait("2030-01-01T01:00:01Z")
    clock.set("2030-01-01T01:59:59.800Z")
    until(lambda: hours(stage, "slot_done") == [1, 2], "two o'clock")
    assert hours(stage) == [1, 2]


def test_clock_set_forward_misses_nothing(make_stage: MakeStage, old_store: str, clock: Clock) -> None:
    stage = hourly(make_stage, old_store, clock, catch_up="all")
    start_before_one(stage, clock)
    stage.wait("tick", kind="slot_done")
    clock.set("2030-01-01T04:10:00Z")
    until(lambda: hours(stage, "slot_done") == [1, 2, 3, 4], "what lies between")
    assert not skips(stage)


def test_forget_recovers_from_a_clock_years_ahead(make_stage: MakeStage, old_store: str, clock: Clock) -> None:
    stage = make_ticking(make_stage, old_store, schedule="@yearly", seconds=0.0, clock=str(clock.path))
    clock.set("2098-12-31T12:00:00Z")
    stage.start(2)
    leader, _ = stage.elected()
    now = datetime.now(UTC)

    def celebrate(year: int, count: int) -> None:
        clock.set(f"{year - 1}-12-31T23:59:59.800Z")
        until(lambda: len(stage.events("tick", kind="slot_done")) == count, f"the beginning of {year}")
        until(lambda: stage.record().note["work"] == "ran", "the record of that")

    celebrate(2099, 1)
    clock.set(now.isoformat())
    stage.log(leader.name, f"politics forget {shlex.quote(stage.options['group'])} --store ")
    assert politics(stage, "forget").status == 2, "there is no terminal"
    result = politics(stage, "forget", "--yes")
    assert (result.status, "the last tick of" in result.out, "discard" in result.out) == (0, True, True)
    until(lambda: stage.record().note["work"] == "none", "the group has forgotten it")
    assert "Cannot forget" in politics(stage, "forget", "--yes").err
    celebrate(now.year + 1, 2)
    stage.elected(after=leader.send(signal.SIGKILL))
    celebrate(now.year + 2, 3)
    assert [instant(event["tick"]).year for event in starts(stage)] == [2099, now.year + 1, now.year + 2]


def test_failed_tick_is_recorded_and_the_next_one_runs(make_stage: MakeStage, old_store: str, clock: Clock) -> None:
    stage = hourly(make_stage, old_store, clock, work="fail")
    start_before_one(stage, clock)
    failed = stage.wait("tick", kind="slot_failed")
    assert (failed["tick"], failed["reason"]) == ("2030-01-01T01:00:00Z", "ValueError: the pork is off")
    until(lambda: stage.record().note["work"] == "failed")
    clock.set("2030-01-01T01:59:59.800Z")
    until(lambda: hours(stage, "slot_failed") == [1, 2], "the next one")
    assert len(stage.events("elected")) == 1


def test_failed_tick_is_retried_by_another_worker(make_stage: MakeStage, old_store: str, clock: Clock) -> None:
    stage = hourly(make_stage, old_store, clock, on_error="retry")
    start_before_one(stage, clock, work="fail")
    failed = stage.wait("tick", kind="slot_failed")
    stage.start()
    done = stage.wait("tick", kind="slot_done")
    (again,) = [event for event in starts(stage) if event["who"] == done["who"]]
    assert (again["tick"], again["takeover"], done["tick"]) == (failed["tick"], True, failed["tick"])
    assert done["who"] != failed["who"]


# politics trigger, pause, resume and status


def politics(stage: Stage, command: str, *options: object) -> commands.Result:
    """Run a CLI command for the stage's group, with a generous store timeout."""
    store: str = stage.options["store"]
    url = f"{store}?timeout={SOON}" if store.startswith("memcached:") else store
    return commands.politics(command, stage.options["group"], *options, "--store", url)


def test_trigger_runs_the_job_once(make_stage: MakeStage, old_store: str) -> None:
    stage = make_ticking(make_stage, old_store, schedule="@yearly")
    stage.start(2)
    leader, _ = stage.elected()
    ended = politics(stage, "trigger")
    assert ended.status == 0, ended
    assert re.search(rf"^done in .*:{leader.pid} ", ended.out, re.M)
    (begun,) = starts(stage)
    assert (begun["who"], begun["takeover"]) == (leader.name, False)
    assert f"(tick {begun['tick']})\n" in ended.out
    successor, _ = stage.elected(after=leader.send(signal.SIGKILL))
    assert politics(stage, "pause").status == 0
    assert politics(stage, "trigger", "--wait", 60).status == 0, "also while the group is paused"
    assert [event["who"] for event in starts(stage)] == [leader.name, successor.name]


def test_trigger_exit_status_reflects_the_outcome(make_stage: MakeStage, old_store: str) -> None:
    stage = make_ticking(make_stage, old_store, schedule="@yearly")
    stage.start(work="fail")
    stage.elected()
    ended = politics(stage, "trigger")
    assert (ended.status, "run failed" in ended.err) == (1, True), ended
    stage.start()
    stage.elected(after=next(iter(stage.processes.values())).send(signal.SIGTERM))
    stage.end()
    late = politics(stage, "trigger", "--wait", 0.2)
    assert (late.status, "not started" in late.err) == (75, True)


def test_trigger_waits_for_the_next_leader(make_stage: MakeStage, old_store: str) -> None:
    stage = make_ticking(make_stage, old_store, schedule="@yearly")
    (first,) = stage.start()
    stage.elected()
    first.send(signal.SIGTERM)
    assert first.wait() == 0
    assert "no leader" in politics(stage, "trigger", "--wait", 0.1).out
    assert politics(stage, "trigger", "--wait", 0).status == 0
    stage.start()
    stage.wait("tick", kind="slot_done")
    assert politics(stage, "trigger").status == 0
    assert len(starts(stage)) == 2


def test_ctrl_c_stops_waiting_but_keeps_the_trigger(make_stage: MakeStage, old_store: str) -> None:
    stage = make_ticking(make_stage, old_store, schedule="@yearly")
    (first,) = stage.start()
    stage.elected()
    first.send(signal.SIGTERM)
    assert first.wait() == 0
    words = ("-m", "politics", "trigger", stage.options["group"], "--store", old_store)
    with running(sys.executable, *words) as command:
        command.line("no leader")
        command.popen.send_signal(signal.SIGINT)
        status, output = command.result()
    assert (status, "Traceback" in output) == (130, False)
    stage.start()
    stage.wait("tick", kind="slot_done")


@contextlib.contextmanager
def trigger_without_leader(make_stage: MakeStage, server: Memcached) -> Iterator[tuple[Stage, Command]]:
    """Stop the only worker and start `politics trigger`, which waits for the next leader."""
    stage = make_ticking(make_stage, server.url, schedule="@yearly")
    (first,) = stage.start()
    stage.elected()
    first.send(signal.SIGTERM)
    assert first.wait() == 0
    words = ("-m", "politics", "trigger", stage.options["group"], "--store", server.url)
    with running(sys.executable, *words) as command:
        command.line("no leader")
        yield stage, command


def test_trigger_waits_out_a_store_outage(make_stage: MakeStage, own_memcached: Memcached) -> None:
    with trigger_without_leader(make_stage, own_memcached) as (stage, command):
        own_memcached.freeze()
        command.line("Waiting for the store")
        own_memcached.thaw()
        stage.start()
        status, output = command.result()
    silent = ["Waiting for the store" in line for line in output.splitlines()]
    assert status == 0, output
    assert (True, True) not in itertools.pairwise(silent), output  # a busy host may have caused an earlier outage too


def test_trigger_lost_by_the_store_is_reported(make_stage: MakeStage, own_memcached: Memcached) -> None:
    with trigger_without_leader(make_stage, own_memcached) as (_, command):
        own_memcached.restart()
        status, output = command.result()
    assert (status, "store lost" in output) == (1, True), output


def test_trigger_rejects_unsuitable_groups(make_stage: MakeStage, old_store: str) -> None:
    slots = make_stage(old_store, iteration_length=3600.0)
    assert politics(slots, "trigger").said.startswith("politics: There is no record of 'group")
    assert politics(slots, "pause").status == politics(slots, "resume").status == 1
    slots.start()
    slots.wait("claim")
    ended = politics(slots, "trigger", "--tick", "2026-01-01T03:00:00Z")
    assert (ended.status, "has no schedule: its workers run every iteration_length" in ended.err) == (1, True), ended
    assert politics(slots, "trigger", "--wait", "nan").status == 2
    with (
        contextlib.closing(open_register(old_store)) as register,
        Candidate(register, "lock", LeasePolicy(ttl=60)).campaign(),
    ):
        ended = commands.politics("pause", "lock", "--store", old_store)
    assert (ended.status, "not a worker" in ended.err) == (1, True), ended
    assert commands.politics("pause", " ", "--store", old_store).status == 2
    silent = commands.politics("pause", "pork", "--servers", "127.0.0.1:1")
    assert (silent.status, "memcached at 127.0.0.1:1" in silent.said) == (1, True)


def test_pause_survives_failover_and_store_restart(make_stage: MakeStage, own_memcached: Memcached) -> None:
    stage = make_ticking(make_stage, own_memcached.url)
    stage.start(2)
    leader, _ = begins(stage, after=0.0)
    ended = politics(stage, "pause")
    assert (ended.status, "is paused" in ended.out) == (0, True), ended
    skipped = stage.wait("tick", kind="slots_skipped", reason="the group is paused")
    assert "already paused" in politics(stage, "pause").out
    successor, _ = stage.elected(after=leader.send(signal.SIGKILL))
    after = stage.wait("tick", after=skipped["t"], kind="slots_skipped", who=successor.name)
    own_memcached.restart()
    stage.wait("tick", after=after["t"] + 2, kind="slots_skipped", who=successor.name)
    (row,) = json.loads(politics(stage, "status", "--json").out)
    assert (row["paused"], row["work"], row["slot"]) == (True, "skipped", None)
    assert instant(row["next"]) - instant(row["tick"]) == SECOND
    assert "paused" in politics(stage, "status").out
    assert row["paused_since"]
    last = starts(stage)[-1]
    assert "resumed" in politics(stage, "resume").out
    begins(stage, after=last["t"], who=successor.name)
    assert "is not paused" in politics(stage, "resume").out
    check_each_second(stage)


def test_pause_works_without_a_schedule(make_stage: MakeStage, old_store: str) -> None:
    stage = make_stage(old_store, iteration_length=0.3, seconds=0.0, lease_ttl=60.0)
    events: list[Any] = []
    worker = stage.thread()
    worker.on_event = events.append  # type: ignore[method-assign]
    stage.wait("done")
    assert politics(stage, "pause").status == 0
    skipped = until(lambda: [event for event in events if event.reason == "the group is paused"], "a skipped slot")
    until(lambda: [e for e in events if e.reason == skipped[0].reason and e.slot > skipped[0].slot], "another one")
    before = max(event["slot"] for event in stage.events("slot"))
    assert politics(stage, "resume").status == 0
    resumed = until(lambda: [e for e in stage.events("slot") if e["slot"] > before], "a slot that is run")[0]
    assert resumed["slot"] > before + 2


def test_log_record_has_a_tick_field(old_store: str, own_log: pytest.LogCaptureFixture) -> None:
    own_log.set_level("DEBUG", "politics")
    done: list[Term] = []
    worker = TokenWorker(group="bills", store=old_store, schedule=EACH_SECOND, announce=False)
    worker.start(done.append)
    until(lambda: any(getattr(record, "event", "") == "slot_done" for record in own_log.records))
    worker.stop()
    tick = done[0].tick
    assert tick is not None
    lines = [record for record in own_log.records if getattr(record, "event", "") in ("slot_started", "slot_done")]
    assert {getattr(record, "tick", "") for record in lines[:2]} == {tick.strftime("%Y-%m-%dT%H:%M:%SZ")}


# politics next

SHOP = """
from politics import Scheduler

jobs, nothing = Scheduler("shop"), Scheduler("nothing")

@jobs.every(60)
def drain(term): ...

@jobs.cron("0 2 * * *", timezone="Europe/Berlin")
def bill(term): ...
"""


def test_next_shows_a_workers_ticks(tmp_path: Path) -> None:
    (tmp_path / "bills.py").write_text(BILLS)
    begin = ("--after", "2026-03-28T00:00:00+01:00")
    ended = commands.politics("next", "bills.py:Bills", "-n", 2, *begin, cwd=tmp_path)
    assert ended.status == 0, ended
    assert re.fullmatch(
        r"Sat 2026-03-28 02:30:00 CET   2026-03-28T01:30:00Z  (in \S+ .*|.* ago)\n"
        r"Sun 2026-03-29 03:00:00 CEST  2026-03-29T01:00:00Z  (in \S+ .*|.* ago)\n"
        r"jitter .* 60 s\n",
        ended.out,
    ), ended
    shown = commands.politics("next", "bills:Bills", "-n", 3, *begin, "--json", cwd=tmp_path)
    assert json.loads(shown.out) == ["2026-03-28T01:30:00Z", "2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"]
    assert (ended.err, shown.err) == ("", "")


def test_next_prints_pitfalls_to_stderr() -> None:
    ended = commands.politics("next", "*/90 * * * *", "-n", 1, "--after", "2030-01-01T00:00:00Z", "--json")
    assert (ended.status, ended.out) == (0, '["2030-01-01T01:00:00Z"]\n')
    assert ended.err.startswith("politics: */90 * * * *: */90 ")


@pytest.mark.parametrize("directory", ["flat_shop", "deep_shop/night"])
def test_target_file_may_use_relative_imports(tmp_path: Path, directory: str) -> None:
    (tmp_path / directory).mkdir(parents=True)
    for place in (tmp_path / directory, tmp_path / directory / ".."):
        (place / "__init__.py").touch()
    (tmp_path / "__init__.py").unlink(missing_ok=True)
    (tmp_path / directory / "times.py").write_text("NIGHT = '0 3 * * *'\n")
    (tmp_path / directory / "nightly.py").write_text(
        "from politics import Scheduler\nfrom .times import NIGHT\n"
        "jobs = Scheduler('shop')\njobs.cron(NIGHT, name='bill')(lambda term: None)\n"
    )
    ended = commands.politics("next", f"{directory}/nightly.py:jobs", "-n", 1, cwd=tmp_path)
    assert (ended.status, "03:00:00 UTC" in ended.out) == (0, True), ended


def test_next_shows_all_jobs_of_a_scheduler(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    begin = ("--after", "2026-03-28T00:59:30Z", "-n", 3)
    ended = commands.politics("next", "shop.py:jobs", *begin, cwd=tmp_path)
    assert [[*re.split("  +", line)[:2], line.split()[-1]] for line in ended.out.splitlines()] == [
        ["Sat 2026-03-28 01:00:00 UTC", "2026-03-28T01:00:00Z", "shop/drain"],
        ["Sat 2026-03-28 02:00:00 CET", "2026-03-28T01:00:00Z", "shop/bill"],
        ["Sat 2026-03-28 01:01:00 UTC", "2026-03-28T01:01:00Z", "shop/drain"],
    ]
    shown = commands.politics("next", "shop:jobs", *begin, "--json", cwd=tmp_path)
    assert json.loads(shown.out) == ["2026-03-28T01:00:00Z", "2026-03-28T01:00:00Z", "2026-03-28T01:01:00Z"]
    none = commands.politics("next", "shop:nothing", cwd=tmp_path)
    assert none.status == 2
    assert "shop:nothing has no jobs" in none.err


def test_next_shows_the_ticks_of_an_expression() -> None:
    asked = wall_ms() / 1000
    first = json.loads(commands.politics("next", "@hourly", "--json").out)
    assert len(first) == 5
    assert asked < instant(first[0]).timestamp() <= wall_ms() / 1000 + 3600
    shown = commands.politics("next", "0 3 29 2 *", "--timezone", "Europe/Berlin", "--after", "9990-01-01T00:00Z")
    assert [line.split()[1] for line in shown.out.splitlines()[:-1]] == ["9992-02-29", "9996-02-29"]
    assert shown.out.endswith("no more ticks\n")


@pytest.mark.parametrize(
    ("words", "fragment"),
    [
        (["0 3 31 2 *"], "schedule '0 3 31 2 *' never fires"),
        (["0 3 * *"], "schedule '0 3 * *' has 4 fields"),
        (["@daily", "--timezone", "Europe/Berlni"], "time zone 'Europe/Berlni': did you mean"),
        (
            ["@daily", "--after", "2026-11-24T03:00"],
            "2026-11-24T03:00:00Z for UTC",
        ),
        (["@daily", "--after", "tomorrow"], "--after 'tomorrow'"),
        (["@daily", "--after", "0001-01-01T00:00+14:00"], "1970 to 9998"),
        (["@daily", "--after", "9999-12-31T23:59-14:00"], "--after '9999-12-31T23:59-14:00'"),
        (["@daily", "-n", "0"], "'-n'"),
        (["bills.py:Bills", "--timezone", "UTC"], "only to a cron expression"),
        (["bills.py:Slots"], "bills.py:Slots has no schedule: it runs every 60 s"),
        (["bills.py:Beef"], "Beef in bills.py does not exist. Available: Bills, Broken, Prompt, Slots"),
        (["bills.py:Broken"], "schedule 'nonsense' has 1 field."),
        (["bills.py"], "Name one"),
    ],
)
def test_next_rejects_an_invalid_schedule(tmp_path: Path, words: list[str], fragment: str) -> None:
    (tmp_path / "bills.py").write_text(BILLS)
    ended = commands.politics("next", *words, cwd=tmp_path)
    assert (ended.status, fragment in ended.said) == (2, True), ended
    assert "Traceback" not in ended.err


def test_run_options_override_the_class_schedule(tmp_path: Path, old_store: str) -> None:
    (tmp_path / "bills.py").write_text(BILLS)
    words = ("run", f"{tmp_path}/bills.py:Prompt", "--store", old_store, "--schedule", EACH_SECOND, "--timezone", "UTC")
    with running(sys.executable, "-m", "politics", *words) as command:
        command.line("billed ")
        assert command.stop() == 0
