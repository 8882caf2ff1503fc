"""A scheduler keeps the records of rare jobs alive on a store that expires them, as memcached does."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from election import look, open_register
from election.stores.memcached.protocol import ITEM_TTL_SECONDS
from election.stores.prefix import adapter_of
from election.testing import Fault, FaultyRegister
from politics import Group, Scheduler

pytestmark = pytest.mark.slow

DAY = timedelta(days=1)
START = datetime(2030, 1, 10, tzinfo=UTC)
JOB = "shop/bill"


class Calendar:
    """Lets days pass, and drops each cell of the fake store that has not been written for memcached's item TTL."""

    def __init__(self, clock, store):
        self._clock = clock
        self._store = store
        self._written_at = {}
        self._swap = store._swap
        store._swap = self._swap_and_note
        self.expired = []
        clock.advance_to(START)

    def _swap_and_note(self, name, data, expected):
        version = self._swap(name, data, expected)
        if version is not None:
            self._written_at[name] = self._clock.now()
        return version

    def run_until(self, *date):
        end = datetime(*date, tzinfo=UTC)
        while (left := (end - self._clock.date).total_seconds()) > 0:
            expiries = {name: self._written_at[name] + ITEM_TTL_SECONDS for name in self._store.cells}
            next_expiry = min(expiries.values(), default=self._clock.now() + ITEM_TTL_SECONDS)
            self._clock.fast_forward(max(1, min(left, next_expiry - self._clock.now() - 1)))
            for name in [*self._store.cells]:
                if self._clock.now() - self._written_at[name] >= ITEM_TTL_SECONDS - 1.5:
                    del self._store.cells[name]
                    self.expired.append(name)


@pytest.fixture
def calendar(fake_clock, fake_store, monkeypatch):
    monkeypatch.setattr(FaultyRegister, "expires_cells", True, raising=False)
    return Calendar(fake_clock, fake_store)


def scheduler(schedule, ticks, **options):
    jobs = Scheduler("shop", **options)
    decorator = jobs.every if isinstance(schedule, timedelta) else jobs.cron
    decorator(schedule, name="bill", on_failover="skip")(lambda term: ticks.append(term.tick))
    return jobs


@pytest.mark.parametrize(
    ("schedule", "runs"),
    [("0 3 1 * *", 12), ("0 3 1 */3 *", 4), ("0 3 1 1 *", 1), (30 * DAY, 12)],
    ids=["monthly", "quarterly", "yearly", "30 days"],
)
def test_year_with_a_holiday_loses_no_run(calendar, schedule, runs):
    ticks = []
    with scheduler(schedule, ticks):
        calendar.run_until(2030, 12, 15)
    calendar.run_until(2031, 1, 4)
    with scheduler(schedule, ticks):
        calendar.run_until(2031, 1, 5)
    assert len(ticks) == len(set(ticks)) == runs
    assert JOB not in calendar.expired


def test_pause_outlasts_the_expiry_and_a_holiday(calendar, fake_store):
    ticks = []
    group = Group("shop", store=fake_store.link())
    with scheduler("0 3 1 */3 *", ticks):
        calendar.run_until(2030, 1, 11)
        assert group.pause()
        calendar.run_until(2030, 3, 1)
    calendar.run_until(2030, 3, 21)
    with scheduler("0 3 1 */3 *", ticks):
        calendar.run_until(2030, 5, 1)
        assert group.resume()
        calendar.run_until(2030, 7, 2)
    assert [tick.month for tick in ticks] == [7]
    assert JOB not in calendar.expired


def test_refresh_changes_only_the_time_and_emits_no_event(calendar, fake_store):
    events = []
    with scheduler("@yearly", [], on_event=events.append), scheduler("@yearly", [], on_event=events.append):
        calendar.run_until(2030, 1, 11)
        before = look(fake_store.link(), JOB)
        events.clear()
        calendar.run_until(2030, 1, 19)
        after = look(fake_store.link(), JOB)
        assert events == []
    assert (after.at_ms - before.at_ms) // 86_400_000 == 8
    assert replace(after, at_ms=before.at_ms) == before


def test_failed_refresh_is_repeated(calendar, fake_clock, fake_store):
    link = fake_store.link()
    with scheduler("@yearly", [], store=link):
        calendar.run_until(2030, 1, 17, 23, 59)
        before = look(link, JOB)
        link.fail(Fault.DROPPED)
        fake_clock.advance(180)
        assert look(link, JOB).at_ms > before.at_ms


def test_record_that_cannot_expire_is_left_alone(fake_clock, fake_store):
    fake_clock.advance_to(START)
    with scheduler("@yearly", []):
        fake_clock.advance(60)
        before = fake_store.cells[JOB]
        fake_clock.fast_forward(40 * DAY)
        assert fake_store.cells[JOB] == before


@pytest.mark.parametrize(
    "url",
    [
        "memcached://localhost:1",
        "memcached://localhost:1,localhost:2?prefix=staging",
        "quorum+memcached://localhost:1,localhost:2,localhost:3",
    ],
)
def test_every_kind_of_memcached_says_that_it_expires_cells(url):
    assert adapter_of(open_register(url).shard(JOB)).expires_cells
