"""Celery beat's position and agenda, in simulated time."""

import calendar
import random
import threading
import time
import uuid
from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Any, NoReturn
from zoneinfo import ZoneInfo

import pytest
from celery import Celery
from celery.beat import Scheduler
from celery.schedules import BaseSchedule, crontab, schedule, solar
from celery.signals import before_task_publish
from celery.utils.imports import load_extension_class_names

from election import BadPolicy, Candidate, look
from election.locks.rules import ALWAYS, CONTINUOUS_KEY
from election.record import MAX_HOST_LENGTH, MAX_NAME_BYTES, MAX_NUMBER, MAX_RECORD_BYTES, Record, State
from election.stores.memory import MemoryRegister
from politics.integrations.celery import LeaderScheduler, last_run
from politics.integrations.celery_beat.agenda import BeatAgenda, microseconds, to_datetime, to_instant
from politics.integrations.celery_beat.record import Position, digest_of, last_of_interval
from politics.worker.record.attempts import CRASHES, MAX_CRASHES
from politics.worker.record.failures import MAX_ERROR_BYTES, Failures
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SECOND = 1_000_000
NOON = round(datetime(2026, 11, 24, 12, 0, 0, 123_456, tzinfo=UTC).timestamp() * SECOND)


@cache
def app_in(zone: str) -> Any:
    """Return a cached app for this time zone, because creating one is slow."""
    app = Celery("shop", set_as_current=False)
    app.conf.update(timezone=zone, result_expires=None)
    return app


def scheduler(entries: Mapping[str, Any], zone: str = "Europe/Berlin") -> Any:
    app = app_in(zone)
    app.conf.beat_schedule = {name: {"task": "record", "schedule": when} for name, when in entries.items()}
    return Scheduler(app)


def agenda(
    entries: Mapping[str, Any], position: Position | None = None, catch_up: float = 60.0, **more: Any
) -> BeatAgenda:
    """Return the agenda of a new beat that has read `position` from the record."""
    made = BeatAgenda(scheduler(entries, **more), last_run, catch_up)
    made.learn(position)
    return made


def send_until(beat: BeatAgenda, now: int, end: int) -> list[tuple[str, int]]:
    """Run a beat from `now` to `end`, and return the (name, instant) of each tick that it sends."""
    sent = []
    while now < end:
        found = beat.next(now)
        if isinstance(found, float):
            now += max(1, min(microseconds(min(found, 3600.0)), end - now))
        else:
            assert beat.position
            sent.append((found.name, beat.position.at))
            beat.sent()
    return sent


def at(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * SECOND)


def test_position_round_trips_through_metadata() -> None:
    position = Position(1, 2, 3, digest_of("daily"))
    assert Position.read(position.note()) == position


@pytest.mark.parametrize(
    "change",
    [{"since_us": None}, {"at_us": 1}, {"begun_us": True}, {"at_us": 3.0}, {"at_us": MAX_NUMBER + 1}, {"since_us": -1},
     {"entry": 7}, {"entry": "x" * 17}, {"entry": None}, {"since_us": 99}],
    ids=str,
)  # fmt: skip
def test_invalid_metadata_is_ignored(change: dict[str, Any]) -> None:
    assert Position.read(dict(Position(2, 2, 3, "a").note()) | change) is None
    assert Position.read({}) is None


def test_record_of_an_older_release_marks_its_recent_ticks_as_unsaved() -> None:
    old = Position.read({"since_us": 0, "begun_us": NOON, "at_us": NOON, "entry": ""})
    assert old
    later = Position.read(old.passed(NOON + 3600 * SECOND).note())
    assert later
    assert [later.may_be_unsaved(NOON + seconds * SECOND) for seconds in (-3600, -180, 1)] == [False, True, False]


def test_largest_position_fits_in_a_record() -> None:
    position = Position(MAX_NUMBER, MAX_NUMBER, MAX_NUMBER, digest_of("x" * 1000), MAX_NUMBER)
    record = Record(
        MAX_NUMBER, "h" * 32, MAX_NUMBER, 3_600_000, State.HELD, "h" * MAX_HOST_LENGTH, 4_194_304, MAX_NUMBER
    )
    note = position.note()
    size = len(record.rewriter()(MAX_NUMBER, MAX_NUMBER, note))
    assert size + MAX_NAME_BYTES < MAX_RECORD_BYTES / 2

    failures = Failures(MAX_NUMBER, "e" * MAX_ERROR_BYTES)
    note = {**note, CONTINUOUS_KEY: ALWAYS, CRASHES: MAX_CRASHES, **failures.note()}
    size = len(record.rewriter()(MAX_NUMBER, MAX_NUMBER, note))
    assert size + MAX_NAME_BYTES < MAX_RECORD_BYTES * 3 / 4  # the rest is for an operator's orders


def test_covers_requires_every_tick_to_be_sent() -> None:
    early, later = Position(0, 10, 20, "a"), Position(0, 10, 20, "b")
    assert later.covers(early)
    assert not early.covers(later)
    assert later.passed(30).covers(later)
    assert not later.passed(30).covers(Position(0, 25, 40, "a"))
    assert Position(0, 20, 50, "a").covers(later)
    assert not Position(0, 10, 50, "z").covers(later)


def test_intervals_do_not_drift() -> None:
    year = 365 * 24 * 3600 * SECOND
    assert last_of_interval(7 * SECOND, NOON, NOON + 20 * SECOND) == NOON + 14 * SECOND
    assert last_of_interval(700_001, NOON, NOON + 700_001 * year) == NOON + 700_001 * year


def test_first_beat_sends_nothing_at_start_up() -> None:
    sent = send_until(agenda({"often": 7, "cron": crontab()}), NOON, NOON + 61 * SECOND)
    assert sent[0] == ("often", NOON + 7 * SECOND)
    assert [when for name, when in sent if name == "cron"] == [NOON - 123_456 + 60 * SECOND]
    assert [when for name, when in sent if name == "often"] == [NOON + n * 7 * SECOND for n in range(1, 9)]


def test_new_beat_keeps_the_interval_phase() -> None:
    position = Position.first(NOON).passed(NOON + 100 * SECOND)
    sent = send_until(agenda({"slow": 60}, position), NOON + 111 * SECOND, NOON + 200 * SECOND)
    assert sent == [("slow", NOON + 120 * SECOND), ("slow", NOON + 180 * SECOND)]


def test_ticks_missed_during_a_handover_are_sent_in_order() -> None:
    position = Position.first(NOON).passed(NOON + 10 * SECOND)
    sent = send_until(agenda({"a": 10, "b": 15}, position), NOON + 41 * SECOND, NOON + 42 * SECOND)
    assert sorted(when - NOON for name, when in sent if name == "a") == [20 * SECOND, 30 * SECOND, 40 * SECOND]
    assert [when - NOON for _, when in sent] == [n * SECOND for n in (15, 20, 30, 30, 40)]


def test_ticks_older_than_catch_up_are_merged(caplog: pytest.LogCaptureFixture) -> None:
    entries, position = {"a": 10, "b": 15, "rare": 86400}, Position.first(NOON)
    now = NOON + 3600 * SECOND
    beat, sent = agenda(entries, position, catch_up=30), []
    while not isinstance(found := beat.next(now), float):
        assert beat.position
        sent.append((found.name, beat.position.at - now))
        beat.sent()
        beat = agenda(entries, Position.read(beat.position.note()), catch_up=30)
    old = [name for name, age in sent if age == -30 * SECOND]
    assert sorted(old) == ["a", "b"]
    assert "politics_catch_up" in caplog.text
    assert [age // SECOND for name, age in sent if name == "a" and age > -30 * SECOND] == [-20, -10, 0]


def headers_at(beat: BeatAgenda, now: int) -> list[int]:
    """Send all that is due at `now`, and return the `politics_tick` of each task."""
    ticks = []
    while not isinstance(entry := beat.next(now), float):
        ticks.append(to_instant(beat.tick_of(entry)))
        beat.sent()
    return ticks


@pytest.mark.parametrize(
    ("when", "start"),
    [
        (86400, "2026-11-24T12:00:00.123456+01:00"),
        (schedule(timedelta(days=1), relative=True), "2026-11-24T12:00:00+01:00"),
        (crontab(minute="59", hour="23"), "2026-11-24T12:00:00+01:00"),
        (crontab(minute="30", hour="2"), "2027-03-27T20:00:00+01:00"),
        (crontab(minute="30", hour="2"), "2026-10-24T20:00:00+02:00"),
        (crontab(minute="0", hour="6"), "2026-10-24T20:00:00+02:00"),
    ],
    ids=["interval", "relative", "crontab", "skipped hour", "repeated hour", "after a DST change"],
)
@pytest.mark.parametrize("minutes_late", [0, 2, 100, 600])
def test_tick_that_is_sent_alone_has_its_scheduled_time(when, start, minutes_late):
    entries = {"daily": when}
    [(_, due)] = send_until(agenda(entries), at(start), at(start) + 86401 * SECOND)
    beat = agenda(entries, Position.first(at(start)))
    assert headers_at(beat, due + minutes_late * 60 * SECOND) == [due]


@pytest.mark.parametrize("is_batch_recorded", [False, True])
def test_repeat_of_a_late_tick_has_the_same_time(is_batch_recorded):
    entries = {"hourly": 3600}
    due = NOON + 3600 * SECOND
    record = Position.first(NOON)
    leader = agenda(entries, record)
    assert to_instant(leader.tick_of(leader.next(due + 300 * SECOND))) == due
    if is_batch_recorded:
        record = leader.position
    assert headers_at(agenda(entries, record), due + 900 * SECOND) == [due]


@pytest.mark.parametrize("seconds_late", [60, 61, 3000])
def test_task_for_several_ticks_has_the_end_of_their_batch(seconds_late):
    now = NOON + (2 * 3600 + seconds_late) * SECOND
    assert headers_at(agenda({"hourly": 3600}, Position.first(NOON)), now) == [now - 60 * SECOND]


def test_recheck_of_a_custom_schedule_is_not_taken_for_its_tick():
    class Polling(BaseSchedule):
        def is_due(self, last_run_at):
            has_fired = last_run_at < to_datetime(NOON + 100 * SECOND, UTC) <= self.now()
            return has_fired, 5.0

    now = NOON + 600 * SECOND
    assert headers_at(agenda({"custom": Polling()}, Position.first(NOON)), now) == [now - 60 * SECOND]


def test_late_entry_still_shows_its_previous_run():
    beat = agenda({"hourly": 3600}, Position.first(NOON))
    entry = beat.next(NOON + 4000 * SECOND)
    beat.tick_of(entry)
    assert to_instant(entry.last_run_at) == NOON


@pytest.mark.parametrize("seed", range(4))
def test_random_crashes_lose_no_tick_and_duplicate_only_those_in_doubt(seed: int) -> None:
    rng = random.Random(seed)
    entries = {f"every-{n}": n for n in (1.7, 3, 10, 25)} | {"cron": crontab(), "third": crontab(minute="*/3")}
    record: Position | None = Position.first(NOON)
    now, end = NOON, NOON + 600 * SECOND
    sent, doubts = list[tuple[str, int]](), 0
    beat = agenda(entries, record, catch_up=3600)

    def die() -> None:
        nonlocal beat, now
        now += rng.randrange(15 * SECOND)
        beat = agenda(entries, record, catch_up=3600)

    while now < end:
        found = beat.next(now)
        assert beat.position
        if isinstance(found, float):
            if rng.random() < 0.3:
                record = Position.read(beat.position.note())  # the lease is renewed
            now += 1 + min(microseconds(min(found, 10.0)), rng.randrange(2 * SECOND))
        else:
            if rng.random() < 0.12:
                die()
                continue
            sent.append((found.name, beat.position.at))
            if rng.random() < 0.12:
                doubts += 1
                die()
                continue
            beat.sent()
            record = Position.read(beat.position.note())
        if rng.random() < 0.05:
            die()
    sent += send_until(beat, now, end := now + 60 * SECOND)
    times = Counter(sent)
    assert sum(times.values()) - len(times) <= doubts
    first = NOON - NOON % (60 * SECOND)
    grids = {name: (NOON, microseconds(n)) for name, n in entries.items() if isinstance(n, int | float)}
    grids |= {"cron": (first, 60 * SECOND), "third": (first, 180 * SECOND)}
    for name, (start, step) in grids.items():
        assert sorted(when for entry, when in times if entry == name) == list(range(start + step, end, step))


def test_simultaneous_entries_are_sent_once_across_restarts() -> None:
    entries = {f"report {n}": crontab() for n in range(100)}
    record, now, sent = Position.first(NOON), NOON + 60 * SECOND, list[str]()
    beat = agenda(entries, record)
    while not isinstance(found := beat.next(now), float):
        sent.append(found.name)
        beat.sent()
        assert beat.position
        found_again = Position.read(beat.position.note())
        if len(sent) % 10 == 0:
            beat = agenda(entries, found_again)
    assert sorted(sent) == sorted(entries)


def test_crontab_uses_local_time_and_interval_elapsed_time() -> None:
    start = at("2026-10-24T20:00:00+02:00")
    sent = send_until(agenda({"night": crontab(minute="0", hour="6"), "hours": 7200}), start, start + 86400 * SECOND)
    assert [when for name, when in sent if name == "night"] == [at("2026-10-25T06:00:00+01:00")]
    assert [when - start for name, when in sent if name == "hours"] == [n * 7200 * SECOND for n in range(1, 12)]


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("2027-03-27T20:00:00+01:00", ["03-28T03:30:00+02:00", "03-29T02:30:00+02:00"]),
        ("2026-10-24T20:00:00+02:00", ["10-25T02:30:00+02:00", "10-26T02:30:00+01:00"]),
    ],
    ids=["forward", "back"],
)
@pytest.mark.parametrize("minutes", [10, 25, 60 * 48])
def test_crontab_in_the_dst_hour_is_sent_once(start: str, expected: list[str], minutes: int) -> None:
    entries, position, sent = {"night": crontab(minute="30", hour="2"), "other": 600}, Position.first(at(start)), []
    for number in range(48 * 60 // minutes):
        beat, now = agenda(entries, position), at(start) + number * minutes * 60 * SECOND
        sent += send_until(beat, now, now + minutes * 60 * SECOND)
        position = beat.position
    zone = ZoneInfo("Europe/Berlin")
    assert [to_datetime(when, zone).isoformat()[5:] for name, when in sent if name == "night"] == expected


def test_relative_interval_is_rounded_like_celerys() -> None:
    start = at("2026-11-24T10:37:12+01:00")
    entries = {"relative": schedule(timedelta(hours=2), relative=True), "other": 600}
    sent = send_until(agenda(entries), start, start + 6 * 3600 * SECOND)
    hours = [to_datetime(when, UTC).strftime("%H:%M:%S") for name, when in sent if name == "relative"]
    assert hours == ["11:00:00", "13:00:00", "15:00:00"]


def test_sunsets() -> None:
    start, hour = at("2026-03-15T12:00:00+01:00"), 3600 * SECOND
    entries = {"sunset": solar("sunset", 52.5, 13.4), "other": 3600}
    position, sent = Position.first(start), list[tuple[str, int]]()
    for number in range(0, 20 * 24, 5):
        beat = agenda(entries, position)
        sent += send_until(beat, start + number * hour, start + (number + 5) * hour)
        assert beat.position
        position = beat.position
    sunsets = [when for name, when in sent if name == "sunset"]
    assert len(sunsets) == 20
    assert {round((later - earlier) / hour) for earlier, later in pairwise(sunsets)} == {24}


@pytest.mark.parametrize("minutes_late", [0, 2, 100, 600])
def test_late_sunset_has_its_own_time(minutes_late):
    entries = {"sunset": solar("sunset", 52.5, 13.4)}
    start = at("2026-03-15T12:00:00+01:00")
    [(_, due)] = send_until(agenda(entries), start, start + 86400 * SECOND)
    assert headers_at(agenda(entries, Position.first(start)), due + minutes_late * 60 * SECOND) == [due]


def test_successor_with_a_lagging_clock_is_only_late() -> None:
    ahead = agenda({"a": 10}, Position.first(NOON))
    sent = send_until(ahead, NOON, NOON + 25 * SECOND)
    assert ahead.position
    behind = agenda({"a": 10}, Position.read(ahead.position.note()))
    sent += send_until(behind, NOON + 5 * SECOND, NOON + 41 * SECOND)
    assert [(when - NOON) // SECOND for _, when in sent] == [10, 20, 30, 40]


def test_entries_can_change_at_run_time() -> None:
    inner = scheduler({"old": 10})
    beat = BeatAgenda(inner, last_run, 60.0)
    assert [name for name, _ in send_until(beat, NOON, NOON + 11 * SECOND)] == ["old"]
    del inner.schedule["old"]
    inner.add(name="new", task="record", schedule=crontab())
    sent = send_until(beat, NOON + 90 * SECOND, NOON + 125 * SECOND)
    assert {name for name, _ in sent} == {"new"}


class NeverDue(schedule):  # type: ignore[misc]
    """A schedule that is never due. It returns `again` as its delay, or raises it."""

    def __init__(self, again: Any) -> None:
        super().__init__(1)
        self.again, self.asked = again, 0

    def is_due(self, _last: datetime) -> Any:
        self.asked += 1
        if isinstance(self.again, Exception):
            raise self.again
        return False, self.again


@pytest.mark.parametrize("again", [ValueError("no"), None, 0, -1.0, float("nan"), "later"], ids=repr)
def test_broken_schedule_does_not_block_others(again: Any) -> None:
    bad = NeverDue(again)
    assert [name for name, _ in send_until(agenda({"bad": bad, "good": 5}), NOON, NOON + 11 * SECOND)] == 2 * ["good"]
    assert bad.asked < 3000


def test_invalid_interval_does_not_block_others() -> None:
    bad = schedule(1)
    inner = scheduler({"bad": bad, "good": 5})
    bad.run_every = None
    sent = send_until(BeatAgenda(inner, last_run, 60.0), NOON, NOON + 11 * SECOND)
    assert [name for name, _ in sent] == 2 * ["good"]


def test_entry_names_need_not_be_strings() -> None:
    assert [name for name, _ in send_until(agenda({1: 5}), NOON, NOON + 6 * SECOND)] == [1]  # type: ignore[dict-item]


def test_empty_schedule_waits_forever() -> None:
    assert agenda({}).next(NOON) == float("inf")


class Interrupted(MemoryRegister):
    """Simulates a signal that arrives just after the lease is taken."""

    def swap(self, name: str, data: bytes, expected: Any) -> Any:
        version = super().swap(name, data, expected)
        if b'"state":"held"' in data:
            raise SystemExit
        return version


def tick_forever(beat: LeaderScheduler) -> NoReturn:
    while True:
        beat.tick()


def test_close_releases_a_lease_won_by_an_interrupted_campaign() -> None:
    store = Interrupted()
    app = Celery("shop", set_as_current=False)
    app.conf.update(politics_store=store, politics_announce=False, result_expires=None)
    beat = LeaderScheduler(app)
    with pytest.raises(SystemExit):
        tick_forever(beat)
    found = look(store, "shop.beat")
    assert found
    assert found.state is State.HELD
    beat.close()
    found = look(store, "shop.beat")
    assert found
    assert found.state is State.OPEN


def test_renewal_only_reads_the_position(monkeypatch: pytest.MonkeyPatch) -> None:
    """A renewal runs beside `tick`, so storing what it has read could move the position back."""
    writers = set[threading.Thread]()

    def record_writer(agenda: BeatAgenda, name: str, value: object) -> None:
        writers.add(threading.current_thread())
        object.__setattr__(agenda, name, value)

    monkeypatch.setattr(BeatAgenda, "__setattr__", record_writer)
    store = MemoryRegister()
    app = Celery("shop", set_as_current=False)
    app.conf.update(politics_store=store, politics_announce=False, politics_lease_ttl=2, result_expires=None)
    beat = LeaderScheduler(app)

    def is_renewed_after_a_tick() -> bool:
        beat.tick()
        found = look(store, "shop.beat")
        position = Position.read(found.note) if found else None
        return position is not None and position.at > position.since

    try:
        until(is_renewed_after_a_tick, "a renewal")
    finally:
        beat.close()
    assert writers == {threading.current_thread()}


def test_lazy_scheduler_writes_nothing() -> None:
    store = MemoryRegister()
    app = Celery("shop", set_as_current=False)
    app.conf.update(politics_store=store, politics_group="bank beats", politics_lease_ttl=3)
    beat = LeaderScheduler(app, lazy=True)
    assert "bank beats, 3 s" in beat.info
    beat.close()
    assert look(store, "bank beats") is None


class Entries(Scheduler):
    """A scheduler that supplies its own entries."""

    def setup_schedule(self) -> None:
        self.add(name="of the table", task="count", schedule=1.0)


@pytest.mark.parametrize("setting", ["politics_beat_scheduler", "beat_scheduler"])
def test_scheduler_is_found_by_its_short_name(setting: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    package = tmp_path / "entries-1.0.dist-info"
    package.mkdir()
    (package / "METADATA").write_text("Metadata-Version: 2.1\nName: entries\nVersion: 1.0\n")
    (package / "entry_points.txt").write_text(f"[celery.beat_schedulers]\ntable = {__name__}:Entries\n")
    monkeypatch.syspath_prepend(tmp_path)
    load_extension_class_names.cache_clear()  # Celery caches entry points
    app = Celery("shop", set_as_current=False)
    app.conf.update({"politics_store": MemoryRegister(), setting: "table"})
    assert list(LeaderScheduler(app).schedule) == ["of the table"]


def test_module_name_is_not_a_scheduler() -> None:
    app = Celery("shop", set_as_current=False)
    app.conf.update(politics_store=MemoryRegister(), politics_beat_scheduler="json")
    with pytest.raises(BadPolicy, match="'json' is not a scheduler"):
        LeaderScheduler(app)


def test_standby_keeps_one_notification_stream() -> None:
    store = MemoryRegister()
    app = Celery("shop", set_as_current=False)
    app.conf.update(politics_store=store, politics_announce=False, politics_group="beats", result_expires=None)
    beat = LeaderScheduler(app)
    with Candidate(store, "beats").campaign() as term:
        watches = store._process.get().watches
        for _ in range(2):
            beat.tick()
            assert len(watches["beats"]) == 1
        beat.close()
        assert not watches.get("beats")
        assert term.valid


def test_task_is_sent_only_when_every_clock_shows_its_tick() -> None:
    """`time.gmtime()` lags by a few milliseconds, so at midnight it could show yesterday."""
    app, late = Celery("shop", broker="memory://", set_as_current=False), list[float]()
    each_second = schedule(timedelta(seconds=1), relative=True)
    app.conf.update(
        politics_store=f"memory://{uuid.uuid4().hex}",
        politics_announce=False,
        beat_schedule={"each": {"task": "record", "schedule": each_second}},
    )

    def sent(headers: dict[str, Any], **_: object) -> None:
        tick = datetime.fromisoformat(headers["politics_tick"])
        late.append(calendar.timegm(time.gmtime()) - tick.timestamp())

    before_task_publish.connect(sent)
    beat = LeaderScheduler(app)
    try:
        until(lambda: beat.tick() or len(late) >= 4, "four ticks")
    finally:
        before_task_publish.disconnect(sent)
        beat.close()
    assert min(late) >= 0
