"""What `politics lock` makes of the record that it finds, and how commands wait for a store."""

import itertools
import signal
import sys
import threading
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import typer

from discovery.signals import SignalQueue
from election import Lock, StoreUnavailable
from election.locks.rules import LAST_SUCCESS_KEY, SHARERS_KEY, inherited_metadata, seems_held
from election.record import Record, State
from election.rules import View
from election.testing import FakeClock
from politics.cli import common
from politics.cli.leased_command import LEASE_LOST, run_while
from politics.cli.lock import SignalWaiting, seconds
from politics.ops.command.leases import LONGEST, ON_TIME, after_success, carried_on, held_since, is_unused, ran_within
from politics.worker.cron.schedule import Cron
from tests.support.commands import politics

NOW = 1_000_000


def view(state: State = State.HELD, seq: int = 1, age_ms: int = 0) -> View:
    """A look at a lease of ten seconds, written `age_ms` ago by its writer's clock."""
    return View(Record(7, "holder", seq, 10_000, state, at_ms=NOW - age_ms))


@pytest.mark.parametrize(
    ("first", "now", "expected", "why"),
    [
        (View(), View(), False, "there is no record"),
        (view(State.OPEN), view(State.OPEN), False, "it was resigned"),
        (view(State.VACANT), view(State.VACANT), False, "the store had lost it"),
        (view(), view(), True, "it is held, and fresh"),
        (view(age_ms=9_999), view(age_ms=9_999), True, "it is held, and just fresh enough"),
        (view(age_ms=10_000), view(age_ms=10_000), False, "it is as old as the lease is long"),
        (view(age_ms=-60_000), view(age_ms=-60_000), False, "its date is far in the future, which proves nothing"),
        (view(seq=1, age_ms=60_000), view(seq=2, age_ms=60_000), True, "it changes, whatever its date is"),
        (View(), view(age_ms=60_000), False, "it appeared, and is old"),
    ],
)
def test_a_holder_seems_to_be_alive(first: View, now: View, expected: bool, why: str) -> None:
    """One that seems to be is not waited for; where it may have died, the lease's time is worth waiting."""
    assert seems_held(first, now, NOW) is expected, why


DAY = 86_400
HOUR_MS = 3_600_000
TODAY = 1_800_000_000_000


@pytest.mark.parametrize(
    ("hours", "once_per", "skipped", "why"),
    [
        (0.0, DAY, True, "it has just begun"),
        (21.5, DAY, True, "it is less than nine tenths of a day ago"),
        (21.7, DAY, False, "it is more"),
        (23.0, DAY, False, "the next day may begin after 23 hours"),
        (0.9, None, False, "nobody asks for it"),
        (-12.0, DAY, True, "a clock is ahead"),
        (-22.0, DAY, False, "a clock that is far ahead does not keep everybody out"),
    ],
)
def test_a_run_is_skipped_after_one_that_ended_well(
    hours: float, once_per: float | None, skipped: bool, why: str
) -> None:
    """If that began within the time, less a tenth, by the wall clocks of the two machines."""
    record = Record(7, "holder", 1, 10_000, State.OPEN, note={LAST_SUCCESS_KEY: TODAY - int(hours * HOUR_MS)})
    assert bool(ran_within(record, once_per, TODAY)) is skipped, why


@pytest.mark.parametrize(("asked", "skipped"), [(0.1, True), (-1.0, True), (24.0, False)])
def test_a_run_that_takes_as_long_as_its_interval_is_not_repeated(asked: float, skipped: bool) -> None:
    """By those who have waited for it; the next one, which was asked for a day after it began, is not the same."""
    ended = TODAY + 25 * HOUR_MS
    record = Record(7, "holder", 1, 10_000, State.OPEN, note={LAST_SUCCESS_KEY: TODAY})
    assert bool(ran_within(record, DAY, ended, waited=(25 - asked) * 3600)) is skipped


def runs(*hours: float, waited: float = 0.0) -> Record:
    """The record after daily runs that ended well, so many hours after three o'clock of some day."""
    record = Record(7, "holder", 1, 10_000, State.OPEN)
    for hour in hours:
        began = TODAY + round(hour * HOUR_MS)
        record = replace(record, note=after_success(carried_on(record), DAY, began, waited))
    return record


@pytest.mark.parametrize(
    ("before", "hour", "skipped", "why"),
    [
        ((0, 24, 55), 72, False, "the last one was late, as by hand at ten"),
        ((0, 24, 55), 60, True, "this one is late too, as on a machine that was off at three"),
        ((0, 24, 67), 72, True, "the last one was so late that it may be meant for this time"),
        ((0, 24), 47, False, "a day may have 23 hours"),
        ((0, 24), 36, True, "it has run at three"),
        ((-12, 24), 36, True, "it has run at three, and the first one was a try at three in the afternoon"),
        ((-12,), 0, True, "nobody knows yet that it is due at three"),
        ((0, 24, 55, 79), 96, True, "at ten on two days: that is the time now"),
        ((0, 24, 46, 68, 90, 111), 120, True, "its crontab asks each hour, so no time of the day is better"),
    ],
)
def test_a_late_run_takes_no_place_and_gives_none(
    before: tuple[float, ...], hour: float, skipped: bool, why: str
) -> None:
    """A job that is due at three o'clock runs each night, and once, although some runs are late or made by hand."""
    assert bool(ran_within(runs(*before), DAY, TODAY + round(hour * HOUR_MS))) is skipped, why


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe"])
@pytest.mark.parametrize(
    ("cron", "hours"),
    [("0 */6 * * *", 6), ("0 */8 * * *", 8), ("0 1-23/2 * * *", 2), ("0 0-22/2 * * *", 2), ("45 0-23 * * *", 1)],
)
def test_once_per_runs_each_cron_start_once_across_dst(zone, cron, hours):
    def utc_offset(unix_time):
        return datetime.fromtimestamp(unix_time, ZoneInfo(zone)).utcoffset().total_seconds()

    new_year = 1_767_225_600_000
    record = Record(7, "holder", 1, 10_000, State.OPEN)
    for start in itertools.islice(Cron(cron, zone).after(new_year), 365 * 24 // hours):
        assert not ran_within(record, hours * 3600, start, 0.0, utc_offset), datetime.fromtimestamp(start / 1000, UTC)
        record = replace(record, note=after_success(carried_on(record), hours * 3600, start, 0.0))
        assert ran_within(record, hours * 3600, start + 60_000, 0.0, utc_offset), "a second host, a minute late"


@pytest.mark.parametrize(("zone", "status"), [("Europe/Berlin", 0), ("UTC", 77)])
def test_once_per_uses_the_local_time_zone(zone, status, monkeypatch, request):
    midnight = int(datetime.fromisoformat("2026-03-29T00:00+01:00").timestamp() * 1000)
    request.addfinalizer(time.tzset)
    with monkeypatch.context() as patch:
        patch.setenv("TZ", zone)
        time.tzset()
        for now, expected in ((midnight, 0), (midnight + 5 * HOUR_MS, status)):
            patch.setattr("politics.cli.lock.wall_ms", lambda now=now: now)
            result = politics("lock", zone, "--store", "memory://dst", "--once-per", "6h", "--", "true")
            assert result.status == expected


def test_a_run_is_on_time_if_it_was_asked_for_in_time() -> None:
    """It may have waited, as for one that failed."""
    assert carried_on(runs(0, 24.5, waited=1800))[ON_TIME] == TODAY + 24 * HOUR_MS


@pytest.mark.parametrize(
    ("hours", "waited", "expected"), [(25.0, 3600.0, 90_000.0), (1.0, 3600.0, 0.0), (-1.0, 0.0, 0.0)]
)
def test_a_run_that_hangs_since_yesterday_is_noticed(hours: float, waited: float, expected: float) -> None:
    """One that began an hour ago, when this process began to wait for it, only takes long."""
    record = Record(TODAY - int(hours * HOUR_MS), "holder", 1, 10_000, State.HELD)
    assert held_since(record, TODAY, waited, DAY, None) == expected
    assert held_since(replace(record, state=State.OPEN), TODAY, waited, DAY, None) == 0.0


def test_a_late_run_that_still_runs_at_the_next_time_is_noticed() -> None:
    """It began at ten in the morning, and this is three o'clock of the next night."""
    held = replace(runs(0, 24), state=State.HELD, fence=TODAY + 55 * HOUR_MS)
    assert held_since(held, TODAY + 72 * HOUR_MS, 0.0, DAY, None) == 17 * 3600
    assert held_since(held, TODAY + 71 * HOUR_MS, 0.0, DAY, None) == 0.0


@pytest.mark.parametrize(
    "note",
    [
        {},
        {LAST_SUCCESS_KEY: "yesterday"},
        {LAST_SUCCESS_KEY: True},
        {LAST_SUCCESS_KEY: -1},
        {LAST_SUCCESS_KEY: 2**60},
        {"slot": 7},
    ],
)
def test_a_note_of_somebody_else_skips_nothing(note: dict[str, object]) -> None:
    """Whatever is in a record, only a sensible moment counts, and only that is written again."""
    record = Record(7, "holder", 1, 10_000, State.OPEN, note=note)
    assert inherited_metadata(record) == inherited_metadata(None) == {}
    assert ran_within(record, DAY, TODAY) == ran_within(None, DAY, TODAY) == ""


@pytest.mark.parametrize(
    ("changes", "unused", "why"),
    [
        ({}, True, "nobody has used it for two days"),
        ({"state": State.HELD}, True, "its holder died then"),
        ({"at_ms": TODAY - 23 * HOUR_MS}, False, "it was used yesterday"),
        ({"fence": TODAY - 23 * HOUR_MS}, False, "the next fence could be smaller if a clock is a day behind"),
        ({"note": {"slot": 7}}, False, "it says which slot was done"),
        ({"orders": {"paused": True}}, False, "somebody has paused it"),
        ({"unknown": {"newer": 1}}, False, "a newer version keeps something in it"),
        ({"note": {LAST_SUCCESS_KEY: TODAY - 2 * 24 * HOUR_MS}}, False, "--once-per 28d may still ask for the run"),
        (
            {"note": {LAST_SUCCESS_KEY: TODAY - 29 * 24 * HOUR_MS, ON_TIME: 1, SHARERS_KEY: {"holder": []}}},
            True,
            "nobody asks for it any more",
        ),
    ],
)
def test_an_old_lock_is_removed_if_its_record_says_no_more(changes: dict[str, Any], unused: bool, why: str) -> None:
    """What may still be needed stays."""
    old = TODAY - 2 * 24 * HOUR_MS
    record = Record(old - 1000, "holder", 1, 10_000, State.OPEN, at_ms=old)
    assert is_unused(replace(record, **changes), DAY, TODAY) is unused, why


@pytest.mark.parametrize(
    ("text", "expected"), [("90", 90), ("1.5s", 1.5), ("15m", 900), ("12h", 43_200), ("28d", LONGEST)]
)
def test_a_time_has_a_unit(text: str, expected: float) -> None:
    """Seconds, minutes, hours or days."""
    assert seconds(text) == expected


@pytest.mark.parametrize("text", ["", "0", "-1", "1w", "nan", "inf", "1e9", "29d", "d", "1 d", "9" * 5000, "\u0661d"])
def test_a_time_that_makes_no_sense_is_refused(text: str) -> None:
    """The message shows the syntax or the limit."""
    with pytest.raises(typer.BadParameter, match="must be"):
        seconds(text)


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        (["cd", "/tmp"], "-- sh -c 'COMMAND'"),
        (["PGPASSWORD=x", "pg_dump"], "-- sh -c 'COMMAND'"),
        (["/srv/report --all | mail"], "-- sh -c 'COMMAND'"),
        (["no-such-report"], "none of these folders, which $PATH names: "),
        (["/srv/no-such-report"], "cannot run /srv/no-such-report: No such file or directory\n"),
        ([""], "cannot run the command: its name is empty"),
    ],
)
def test_what_cannot_be_run_is_told_with_advice(command: list[str], advice: str) -> None:
    """Such lines work in a crontab without `politics lock`, or in the shell of the one who wrote them."""
    ended = politics("lock", "x", "--store", "memory://", "--", *command)
    assert ended.status == 127
    assert advice in ended.err


def test_a_python_that_has_gone_is_not_taken_for_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    """A deployment may replace the virtual environment while a line of cron waits for the lock."""
    monkeypatch.setattr(sys, "executable", "/srv/gone/python")
    ended = politics("lock", "x", "--store", "memory://", "--", "true")
    assert "cannot run true: /srv/gone/python, which has to watch it, cannot be started: No such file" in ended.err


class Late:
    """A lease of which a sixth is left: a command would be killed now."""

    name, reason, lost = "late", "", threading.Event()

    def remaining(self) -> float:
        return 0.5


def test_a_command_is_not_started_too_late(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """If this process was stopped after it got the lease, the command does not begin to work without it."""
    with SignalQueue(signal.SIGCHLD) as signals:
        assert run_while(Late(), 3.0, ["touch", str(tmp_path / "done")], {}, signals) == LEASE_LOST
    assert not (tmp_path / "done").exists()
    assert "late: not renewed in time: the command was not started" in capsys.readouterr().err


class Silent:
    """A store that answers after some failures."""

    def __init__(self, failures: int) -> None:
        self.failures = failures

    def __call__(self) -> str:
        self.failures -= 1
        if self.failures >= 0:
            raise StoreUnavailable(f"gone, {self.failures}")
        return "the answer"


def test_a_store_is_waited_for_until_it_answers() -> None:
    """Each failure is told to `say`, and the answer is returned."""
    said: list[str] = []
    with SignalQueue() as signals:
        asking = common.when_the_store_answers(signals, float("inf"), 0.01, said.append)
        assert asking(Silent(3)) == "the answer"
    assert said == [f"waiting for the store: gone, {left}" for left in (2, 1, 0)]


def test_a_store_is_not_waited_for_past_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its error is raised then, and at once if there is no time at all."""
    said, clock = list[str](), FakeClock(0.0)
    monkeypatch.setattr(common, "SystemClock", lambda: clock)
    monkeypatch.setattr(common, "pause", lambda _, seconds: clock.advance(seconds))
    with SignalQueue() as signals:
        with pytest.raises(StoreUnavailable, match="gone, 98"):
            common.when_the_store_answers(signals, 0.0, 1.0, said.append)(Silent(99))
        assert said == []
        with pytest.raises(StoreUnavailable, match="gone, 97"):
            common.when_the_store_answers(signals, 9.0, 3600.0, said.append)(Silent(99))
        assert (said, clock.now()) == (["waiting for the store: gone, 98"], 9.0)


def test_a_signal_ends_the_wait_for_a_store() -> None:
    """With 128 and its number, as a shell has it; one that is only news does not."""
    with SignalQueue(signal.SIGINT) as signals:
        for number in (signal.SIGWINCH, signal.SIGCHLD, signal.SIGINT):
            signals.put(number)
        with pytest.raises(typer.Exit) as left:
            common.when_the_store_answers(signals, float("inf"), 3600.0, lambda _: None)(Silent(99))
    assert left.value.exit_code == 130


def test_a_silent_store_is_complained_of_once(capsys: pytest.CaptureFixture[str]) -> None:
    """However it fails; then it is said that somebody else holds the lease."""
    with SignalQueue() as signals:
        waiting = SignalWaiting(signals, once=False, quiet=False)
        for trouble in (StoreUnavailable("refused"), StoreUnavailable("timed out"), None, None):
            waiting.tell("x", trouble)
    said = [" ".join(line.split()) for line in capsys.readouterr().err.splitlines()]
    waits = "politics: waiting for"
    assert said == [f"{waits} the store: refused", f"{waits} x: it is held, or new in this store"]


def test_only_a_store_that_stays_silent_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """The time begins again with each answer."""
    clock = FakeClock(0.0)
    with SignalQueue() as signals:
        waiting = SignalWaiting(signals, once=False, quiet=True, patience=60.0)
        monkeypatch.setattr(waiting, "_clock", clock)
        for trouble in (StoreUnavailable("first"), None, StoreUnavailable("second"), StoreUnavailable("third")):
            waiting.tell("x", trouble)
            clock.advance(30.0 if trouble else 1000.0)
        with pytest.raises(StoreUnavailable, match="last"):
            waiting.tell("x", StoreUnavailable("last"))


def test_clients_that_failed_together_do_not_come_back_together(monkeypatch: pytest.MonkeyPatch) -> None:
    """The waits of a hundred commands grow up to the longest, and differ."""
    waits: list[list[float]] = []
    monkeypatch.setattr(common, "pause", lambda _, seconds: waits[-1].append(seconds))
    with SignalQueue() as signals:
        for _ in range(100):
            waits.append([])
            common.when_the_store_answers(signals, float("inf"), 2.0, lambda _: None)(Silent(10))
    assert all(0.05 <= seconds <= 2.0 for each in waits for seconds in each)
    assert max(each[0] for each in waits) <= 0.1
    last = sorted(each[-1] for each in waits)
    assert last[-1] - last[0] > 1.0
    assert len(set(last)) > 90


def test_a_hint_of_the_store_is_no_signal_for_the_command() -> None:
    """It may come when the lock is taken already."""
    with Lock("hinted", store="memory://hinted") as term, SignalQueue(signal.SIGCHLD) as signals:
        signals.put(0)
        assert run_while(term, 10.0, ["sleep", "0.1"], {}, signals) == 0
