"""Which groups are shown when the store cannot list them, is full of old locks, or names are being forged."""

import contextlib
import itertools
import math
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from election import Candidate, Register, StoreUnavailable, open_register
from election.cell import LeaseCell
from election.record import PAUSED, Record, State
from election.register import Swap
from politics.ops.control import CommandRejected, send_commands
from politics.ops.status.polling import listing
from politics.ops.status.polling.all_groups import MAX_ROWS, SHOW_ALL_LIMIT
from politics.ops.status.polling.groups import GroupPoller
from politics.ops.status.polling.reading import read_row
from politics.ops.status.polling.write_times import WriteTimes
from politics.ops.status.row import DAY, WEEK, ItemCounts, importance, is_old_lock
from politics.peers.peer import Peer
from tests.support.overview import NOON, Sample, idle_job, leave_locks, row

_stores = (f"memory://overview{number}" for number in itertools.count(1))


@pytest.fixture
def register(monkeypatch: pytest.MonkeyPatch) -> Iterator[Register]:
    """A store that cannot list its groups, in which `mailer` has a leader."""
    with contextlib.closing(open_register(next(_stores))) as register:
        monkeypatch.setattr(register, "names", lambda: None)
        with Candidate(register, "mailer").campaign():
            yield register


def peers(*groups: str) -> list[Peer]:
    return [Peer(group, "id", "web", 1) for group in groups]


def test_group_stays_visible_after_its_members_disappear(register: Register) -> None:
    discovered = peers("mailer")
    rows = GroupPoller(register, "memory://", [], lambda: discovered)
    assert [row.lease.state for row in rows.poll()] == ["led"]
    discovered.clear()
    assert [(row.group, row.members) for row in rows.poll()] == [("mailer", ())]


def test_stale_leader_announcement_is_overridden_by_the_store(register: Register) -> None:
    candidate = Candidate(register, "pork")
    with candidate.campaign() as term:
        here, fence = register.identity(), term.fence
        discovered = [
            Peer("pork", "before", "a", 1, here, fence - 1),
            Peer("pork", candidate.id, "b", 2, here, None),
            Peer("pork", "apart", "c", 3, "memcached:other", fence - 1),
        ]
        (found,) = GroupPoller(register, "memory://", ["pork"], lambda: discovered).poll()
    assert [member.leads for member in found.members] == [False, True, True]


@pytest.mark.parametrize("holds_the_lease", [True, False], ids=["restarted store", "different store"])
def test_member_that_announces_another_store_is_elsewhere_unless_it_leads_here(
    register: Register, holds_the_lease: bool
) -> None:
    candidate = Candidate(register, "billing")
    with candidate.campaign() as term:
        member_id = candidate.id if holds_the_lease else "stranger"
        member = Peer("billing", member_id, "web", 1, "memcached:other", term.fence)
        (found,) = GroupPoller(register, "memory://", ["billing"], lambda: [member]).poll()
    assert found.elsewhere is not holds_the_lease


def test_lock_cannot_be_paused_but_an_old_pause_can_be_cleared() -> None:
    with contextlib.closing(open_register(next(_stores))) as register:
        with Candidate(register, "report").campaign():
            pass
        with pytest.raises(CommandRejected, match=r"'report' is a lock.* lock report --store memory:.* -- sleep 1d"):
            send_commands(register, "report", {PAUSED: True})
        assert send_commands(register, "report", {PAUSED: None}) == {}


@pytest.mark.parametrize(("typed", "right"), [("mailerr", "mailer"), ("bill", "shop/bill"), ("other", None)])
def test_misspelled_group_gets_a_suggestion(typed: str, right: str | None) -> None:
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, ["mailer", "shop/bill"])
        with pytest.raises(CommandRejected, match=f"did you mean '{right}'" if right else "start a worker"):
            send_commands(register, typed, {PAUSED: True})


def test_trigger_before_the_first_election_says_when_to_retry() -> None:
    with contextlib.closing(open_register(next(_stores))) as register:
        LeaseCell(register, "bill").post_vacancy(0, ttl=10.0, note={}, before=None)
        with pytest.raises(CommandRejected, match=r"'bill'.*again in 10 s"):
            send_commands(register, "bill", {"run": "now"}, scheduled=True)


def test_leader_with_a_slow_clock_is_active_after_one_renewal() -> None:
    found, version = list[tuple[str, float]](), None
    with contextlib.closing(open_register(next(_stores))) as register:
        rows, cell = GroupPoller(register, "memory://", ["mailer"], list), LeaseCell(register, "mailer")
        for state, ago in ((State.VACANT, 70), (State.HELD, 63), (State.HELD, 60)):
            record = cell.record(7, state, ttl=10.0, note={}, before=None, over=version)
            written = replace(record, at_ms=round(1000 * (time.time() - ago)))
            (version,) = register.swap_many([Swap("mailer", written.encode(), version)])
            if state is State.HELD:
                found += [(row.lease.state, row.lease_left) for row in rows.poll()]
    assert found == [("silent", 0.0), ("led", 10.0)]


@pytest.mark.parametrize("skew", [-90, 0, 90])
def test_write_time_lies_between_the_polls_that_revealed_it(skew: float) -> None:
    times = WriteTimes()

    def written(stamp: float, now: float) -> float:
        record = Record(1, "a", 1, 10_000, State.HELD, at_ms=round(1000 * (NOON + stamp + skew)))
        return times.on_our_clock("mailer", record, NOON + now).at_ms / 1000 - NOON

    assert written(0, 3) <= 3
    assert written(3.5, 4) == written(3.5, 200) == (4 if skew else 3.5)


def test_hint_warns_that_unlisted_groups_may_be_missing(register: Register, monkeypatch: pytest.MonkeyPatch) -> None:

    def hint(*groups: str) -> str:
        rows = GroupPoller(register, "memory://", [*groups], lambda: peers("report"))
        rows.poll()
        return rows.omissions.hint

    assert "not shown" in hint()
    assert not hint("mailer")
    monkeypatch.setattr(register, "names", lambda: ["mailer"])
    assert not hint()


def test_flood_of_announced_groups_does_not_hide_real_ones(register: Register) -> None:
    discovered = peers("mailer")
    rows = GroupPoller(register, "memory://", [], lambda: discovered)
    rows.poll()
    discovered += peers(*(f"forged {number}" for number in range(MAX_ROWS)))
    found = rows.poll()
    assert len(found) == MAX_ROWS
    assert "mailer" in {row.group for row in found}
    assert rows.omissions.error.startswith("1001 groups")


def test_unreachable_store_is_queried_once_per_poll(register: Register, monkeypatch: pytest.MonkeyPatch) -> None:
    reads = []

    def read(name: str) -> Any:
        reads.append(name)
        raise StoreUnavailable("the store has gone")

    monkeypatch.setattr(register, "read", read)
    rows = GroupPoller(register, "memory://", [f"group {number}" for number in range(100)], list).poll()
    assert [row.store_error for row in rows] == ["the store has gone"] * 100
    assert reads == ["group 0"]


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch) -> Iterator[Register]:
    """A store with more old locks than `MAX_ROWS`, listed on every poll, in which `zebra` has a leader."""
    monkeypatch.setattr(listing, "BACKOFF_FACTOR", 0.0)
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, [f"order {number:04}" for number in range(MAX_ROWS + 1)])
        with Candidate(register, "zebra").campaign():
            yield register


def shown(rows: GroupPoller) -> list[str]:
    return [row.group for row in rows.poll()]


def test_old_locks_are_only_counted_unless_requested(full: Register) -> None:
    rows, begun = GroupPoller(full, "memory://", [], list), listing.clock.now()
    assert shown(rows) == ["zebra"]
    assert rows.responded_at >= begun
    assert rows.omissions.hint.startswith("1,001 unused")
    assert not rows.omissions.error
    assert shown(GroupPoller(full, "memory://", ["order 0007"], list)) == ["order 0007"]
    assert shown(GroupPoller(full, "memory://", [], list, few=math.inf)) == sorted(full.names() or ())


def test_removed_lock_disappears_but_a_lost_leader_record_does_not() -> None:
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, ["order"])
        rows = GroupPoller(register, "memory://", [], list)
        with Candidate(register, "mailer").campaign():
            assert shown(rows) == ["mailer", "order"]
            cells = {name: register.read(name) for name in ("mailer", "order")}
            register.remove([(name, cell.version) for name, cell in cells.items() if cell])
            assert [(row.group, row.lease.state) for row in rows.poll()] == [("mailer", "unknown")]
            assert shown(rows) == ["mailer"]


def test_recently_used_lock_disappears_when_the_store_loses_its_record() -> None:
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, ["backup"], held=3600, ago=1)
        rows = GroupPoller(register, "memory://", [], list)
        assert shown(rows) == ["backup"]
        cell = register.read("backup")
        assert cell
        register.remove([("backup", cell.version)])
        assert [row.group for row in rows.poll() if row.group] == []


def test_old_lock_reappears_when_used_again(full: Register, monkeypatch: pytest.MonkeyPatch) -> None:
    """For the other old locks, only the version is read."""
    discovered, reads, read, names = list[Peer](), Counter[str](), full.read, Counter(full.names())

    def count(name: str) -> Any:
        reads[name] += 1
        return read(name)

    rows = GroupPoller(full, "memory://", [], lambda: discovered)
    monkeypatch.setattr(full, "read", count)
    assert shown(rows) == ["zebra"]
    assert reads == names
    with Candidate(full, "order 0007").campaign():
        discovered += peers("order 0008")
        reads.clear()  # ignore the candidate's reads
        assert shown(rows) == ["order 0007", "order 0008", "zebra"]
    assert reads - names == Counter(["order 0007"]), "its version has changed"


@pytest.mark.parametrize("state", State)
@pytest.mark.parametrize("note", [{}, {"slot": 7}], ids=["lock", "worker"])
def test_old_lock_shortcut_agrees_with_importance(state: State, note: dict[str, int]) -> None:
    with contextlib.closing(open_register(next(_stores))) as register:
        template = LeaseCell(register, "x").record(1, state, ttl=10.0, note=note, before=None)
    possible_orders = ({}, {PAUSED: True})
    seconds_held = (1, DAY, WEEK)
    seconds_ago = (60, DAY, 2 * DAY, 3 * WEEK)
    records = []
    for orders, held, ago in itertools.product(possible_orders, seconds_held, seconds_ago):
        written_at = NOON - ago
        elected_at = written_at - held
        records.append(replace(template, fence=round(1000 * elected_at), at_ms=round(1000 * written_at), orders=orders))

    old_locks = [record for record in records if is_old_lock(record.encode(), NOON)]

    if note:
        assert not old_locks
    else:
        assert old_locks
    for record in old_locks:
        assert importance(read_row({"x": record}.get, "x", "memory://", NOON)) == UNUSED


def test_leader_changes_are_seen_between_listings(full: Register, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "BACKOFF_FACTOR", 1e9)
    rows = GroupPoller(full, "memory://", [], list)
    with Candidate(full, "ant").campaign():
        assert "ant" in shown(rows)
    monkeypatch.setattr(full, "names", lambda: pytest.fail("it was listed again"))
    assert "ant" not in [row.group for row in rows.poll() if row.lease.state == "led"]


def test_nothing_is_omitted_when_there_are_few_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "BACKOFF_FACTOR", 0.0)
    names = [f"lock {number:03}" for number in range(SHOW_ALL_LIMIT + 1)]
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, names[1:])
        rows = GroupPoller(register, "memory://", [], list)
        assert (shown(rows), rows.omissions.hint) == (names[1:], "")
        leave_locks(register, names[:1])
        assert shown(rows) == []
        monkeypatch.setattr(register, "names", lambda: names[1:])
        assert (shown(rows), rows.omissions.hint) == (names[1:], "")


def test_broken_groups_are_kept_when_rows_are_truncated(full: Register) -> None:
    full.swap("zoo", b"pork", None)
    leave_locks(full, [f"held {number:04}" for number in range(MAX_ROWS)], held=DAY, ago=10.0)
    rows = GroupPoller(full, "memory://", [], list)
    assert shown(rows)[-2:] == ["zebra", "zoo"]
    assert rows.omissions.error.startswith("1002 groups")


LOCK: dict[str, Any] = {"members": (), "note": {}, "since": NOON - 60}
"""A lock that was held for a minute."""
SERVICE = LOCK | {"since": NOON - 2 * WEEK}
"""A long-held lease with no announced members, e.g. Celery beat."""
OPEN = State.OPEN

UNUSED = 0
IN_USE = 1
SUSPECT = 2
IMPORTANCE_CASES = {
    # Name: the row, the seconds since its last write, and its importance.
    "worker that leads": (row(), 1, IN_USE),
    "held lock": (row(**LOCK), 1, IN_USE),
    "lock released for less time than it was held": (row(**LOCK, state=OPEN), 59, IN_USE),
    "lock released for longer than it was held": (row(**LOCK, state=OPEN), 61, UNUSED),
    "released lock that is paused": (row(**LOCK, state=OPEN, paused=True), 61, IN_USE),
    "lock abandoned a minute ago": (row(**LOCK), 61, IN_USE),
    "lock abandoned a day ago": (row(**LOCK), DAY, UNUSED),
    "service abandoned within a week": (row(**SERVICE), WEEK - 1, IN_USE),
    "service released within a week": (row(**SERVICE, state=OPEN), WEEK - 1, IN_USE),
    "service released a week ago": (row(**SERVICE, state=OPEN), WEEK, UNUSED),
    "lock that was never held": (row(**LOCK | {"since": 0.0}, state=State.VACANT), DAY, UNUSED),
    "released lease with a member": (row(state=OPEN, note={}), DAY, IN_USE),
    "worker that has just stopped": (row(state=OPEN, members=()), 61, SUSPECT),
    "silent leader that is still announced": (row(), WEEK, SUSPECT),
    "worker gone for a day": (row(members=()), DAY, IN_USE),
    "worker gone for a week": (row(members=()), WEEK, UNUSED),
    "idle job whose next tick is ahead": (idle_job("bill", next=round(1000 * (NOON + 4 * WEEK))), 3 * WEEK, SUSPECT),
    "idle job that is a week overdue": (idle_job("bill", next=round(1000 * (NOON + 2 * WEEK))), 3 * WEEK, UNUSED),
    "unfinished feed": (row(**LOCK, state=OPEN, items=ItemCounts(None, 2, {}, is_feed=True)), 61, SUSPECT),
    "finished feed": (row(**LOCK, state=OPEN, items=ItemCounts(3, 3, {}, is_feed=True)), 61, UNUSED),
    "no record": (row(pid=None), 1, IN_USE),
    "unreadable record": (row(pid=None, record_error="the cell holds pork"), 1, SUSPECT),
}


@pytest.mark.parametrize(("found", "age", "expected"), list(IMPORTANCE_CASES.values()), ids=list(IMPORTANCE_CASES))
def test_importance_of_a_row(found: Sample, age: float, expected: int) -> None:
    assert importance(found(NOON + age)) == expected
