"""Which groups are shown: where the store cannot list them, where it is full of old locks, and where strangers
announce any number."""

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
from election.record import State
from election.register import Swap
from politics.ops.overview import groups
from politics.ops.overview.control import NoOrder, give_orders
from politics.ops.overview.groups import FEW, MOST, Rows
from politics.ops.overview.row import DAY, WEEK, describe, is_old_lock, weight
from politics.peers.peer import Peer
from politics.worker.agenda import PAUSED, format_instant
from tests.support.overview import NOON, leave_locks, row

_stores = (f"memory://overview{number}" for number in itertools.count(1))


@pytest.fixture
def register(monkeypatch: pytest.MonkeyPatch) -> Iterator[Register]:
    """A store that cannot list its groups, as memcached; somebody leads `mailer` there."""
    with contextlib.closing(open_register(next(_stores))) as register:
        monkeypatch.setattr(register, "names", lambda: None)
        with Candidate(register, "mailer").campaign():
            yield register


def peers(*groups: str) -> list[Peer]:
    """A member of each of these groups."""
    return [Peer(group, "id", "web", 1) for group in groups]


def test_a_group_whose_members_are_silent_is_still_looked_for(register: Register) -> None:
    """That is when operators want to see it."""
    heard = peers("mailer")
    rows = Rows(register, "memory://", [], lambda: heard)
    assert [row["state"] for row in rows.look()] == ["led"]
    heard.clear()
    assert [(row["group"], row["members"]) for row in rows.look()] == [("mailer", [])]


def test_who_has_handed_over_does_not_seem_to_lead(register: Register) -> None:
    """Its announcement is older than what the store says. A member with another store may lead there."""
    candidate = Candidate(register, "pork")
    with candidate.campaign() as term:
        here, fence = register.identity(), term.fence
        heard = [
            Peer("pork", "before", "a", 1, here, fence - 1),
            Peer("pork", candidate.id, "b", 2, here, None),
            Peer("pork", "apart", "c", 3, "memcached:other", fence - 1),
        ]
        (found,) = Rows(register, "memory://", ["pork"], lambda: heard).look()
    assert [each["leads"] for each in found["members"]] == [False, True, True]


def test_a_lock_between_two_runs_cannot_be_paused() -> None:
    """Its next holder would heed nothing. What a released version has written can be taken back."""
    with contextlib.closing(open_register(next(_stores))) as register:
        with Candidate(register, "report").campaign():
            pass
        with pytest.raises(NoOrder, match=r"'report' is a lock.* politics lock report -- sleep 1d"):
            give_orders(register, "report", {PAUSED: True})
        assert give_orders(register, "report", {PAUSED: None}) == {}


@pytest.mark.parametrize(("typed", "right"), [("mailerr", "mailer"), ("bill", "shop/bill"), ("other", None)])
def test_a_name_that_is_wrong_is_corrected(typed: str, right: str | None) -> None:
    """A misspelt one, and that of a job without its Scheduler."""
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, ["mailer", "shop/bill"])
        with pytest.raises(NoOrder, match=f"did you mean '{right}'" if right else "start a worker of it"):
            give_orders(register, typed, {PAUSED: True})


def test_who_orders_a_run_before_the_first_election_learns_when_to_try_again() -> None:
    """No record tells of a schedule yet."""
    with contextlib.closing(open_register(next(_stores))) as register:
        LeaseCell(register, "bill").post_vacancy(0, ttl=10.0, note={}, before=None)
        with pytest.raises(NoOrder, match=r"nobody has led 'bill' yet.*: try again in 10 s"):
            give_orders(register, "bill", {"run": "now"}, scheduled=True)


def test_a_leader_whose_clock_is_behind_is_seen_to_live() -> None:
    """It seems silent until it has renewed its lease once."""
    found, version = list[tuple[str, float]](), None
    with contextlib.closing(open_register(next(_stores))) as register:
        rows, cell = Rows(register, "memory://", ["mailer"], list), LeaseCell(register, "mailer")
        for state, ago in ((State.VACANT, 70), (State.HELD, 63), (State.HELD, 60)):
            record = cell.record(7, state, ttl=10.0, note={}, before=None, over=version)
            written = replace(record, at_ms=round(1000 * (time.time() - ago)))
            (version,) = register.swap_many([Swap("mailer", written.encode(), version)])
            if state is State.HELD:
                found += [(row["state"], row["lease_left"]) for row in rows.look()]
    assert found == [("silent", 0.0), ("led", 10.0)]


def test_rows_say_that_groups_may_be_missing(register: Register, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else nobody would miss a group whose members are all dead."""

    def hint(*groups: str) -> str:
        rows = Rows(register, "memory://", [*groups], lambda: peers("report"))
        rows.look()
        return rows.hint

    assert hint().endswith("name them to see them.")
    assert not hint("mailer")
    monkeypatch.setattr(register, "names", lambda: ["mailer"])
    assert not hint()


def test_a_flood_of_groups_hides_none_that_the_store_knows(register: Register) -> None:
    """A thousand are shown, and the number of the others is told."""
    heard = peers("mailer")
    rows = Rows(register, "memory://", [], lambda: heard)
    rows.look()
    heard += peers(*(f"forged {number}" for number in range(MOST)))
    found = rows.look()
    assert len(found) == MOST
    assert "mailer" in {row["group"] for row in found}
    assert rows.trouble == "1001 groups are known, and 1000 are shown: name those that you want to see"


def test_a_silent_store_is_asked_once_in_a_look(register: Register, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a look at a hundred groups would take a hundred timeouts."""
    asked = []

    def read(name: str) -> Any:
        asked.append(name)
        raise StoreUnavailable("the store has gone")

    monkeypatch.setattr(register, "read", read)
    rows = Rows(register, "memory://", [f"group {number}" for number in range(100)], list).look()
    assert [(row["state"], row["trouble"]) for row in rows] == [("unreachable", "the store has gone")] * 100
    assert asked == ["group 0"]


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch) -> Iterator[Register]:
    """A store with more old locks than are shown of anything, which is listed at each look. Somebody leads `zebra`."""
    monkeypatch.setattr(groups, "REST", 0.0)
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, [f"order {number:04}" for number in range(MOST + 1)])
        with Candidate(register, "zebra").campaign():
            yield register


def shown(rows: Rows) -> list[str]:
    """The groups that a look finds."""
    return [row["group"] for row in rows.look()]


def test_old_locks_hide_nobody(full: Register) -> None:
    """They are summed up in a sentence. Who names one, or wants all, gets them."""
    rows, begun = Rows(full, "memory://", [], list), groups.clock.now()
    assert shown(rows) == ["zebra"]
    assert rows.answered >= begun
    assert rows.hint.startswith("1,001 free leases that nobody uses are not shown")
    assert not rows.trouble
    assert shown(Rows(full, "memory://", ["order 0007"], list)) == ["order 0007"]
    assert shown(Rows(full, "memory://", [], list, few=math.inf)) == sorted(full.names() or ())


def test_an_old_lock_that_was_removed_is_missed_by_nobody() -> None:
    """Unlike a leader whose record is gone, and whose members are dead."""
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, ["order"])
        rows = Rows(register, "memory://", [], list)
        with Candidate(register, "mailer").campaign():
            assert shown(rows) == ["mailer", "order"]
            cells = {name: register.read(name) for name in ("mailer", "order")}
            register.remove([(name, cell.version) for name, cell in cells.items() if cell])
            assert [(row["group"], row["state"]) for row in rows.look()] == [("mailer", "unknown")]
            assert shown(rows) == ["mailer"]


def test_an_old_lock_is_shown_when_it_is_used_again(full: Register, monkeypatch: pytest.MonkeyPatch) -> None:
    """Somebody has taken it, or is heard to wait for it. Of the others only the version is read, as each is once."""
    heard, asked, read, names = list[Peer](), Counter[str](), full.read, Counter(full.names())

    def count(name: str) -> Any:
        asked[name] += 1
        return read(name)

    rows = Rows(full, "memory://", [], lambda: heard)
    monkeypatch.setattr(full, "read", count)
    assert shown(rows) == ["zebra"]
    assert asked == names
    with Candidate(full, "order 0007").campaign():
        heard += peers("order 0008")
        asked.clear()  # of what the candidate has read
        assert shown(rows) == ["order 0007", "order 0008", "zebra"]
    assert asked - names == Counter(["order 0007"]), "its version has changed"


@pytest.mark.parametrize("state", State)
@pytest.mark.parametrize("note", [{}, {"slot": 7}])
def test_what_is_taken_for_an_old_lock_matters_to_nobody(state: State, note: dict[str, int]) -> None:
    """A look at thousands of locks does not decode them. It must not miss what it would show otherwise."""
    with contextlib.closing(open_register(next(_stores))) as register:
        record, old = LeaseCell(register, "x").record(1, state, ttl=10.0, note=note, before=None), 0
        for orders, held, ago in itertools.product(({}, {PAUSED: True}), (1, DAY, WEEK), (60, DAY, 2 * DAY, 3 * WEEK)):
            ended = {"fence": round(1000 * (NOON - ago - held)), "at_ms": round(1000 * (NOON - ago)), "orders": orders}
            left = replace(record, **ended)
            found = describe(lambda _, left=left: left, "x", "memory://", NOON)  # type: ignore[misc]
            if is_old_lock(left.encode(), NOON):
                old += 1
                assert not weight({**found, "members": []})
    assert bool(old) is not bool(note)


def test_who_leads_is_seen_without_a_list(full: Register, monkeypatch: pytest.MonkeyPatch) -> None:
    """To list thousands of names at each look would keep the store busy."""
    monkeypatch.setattr(groups, "REST", 1e9)
    rows = Rows(full, "memory://", [], list)
    with Candidate(full, "ant").campaign():
        assert "ant" in shown(rows)
    monkeypatch.setattr(full, "names", lambda: pytest.fail("it was listed again"))
    assert "ant" not in [row["group"] for row in rows.look() if row["state"] == "led"]


def test_of_few_groups_none_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Who has just used a lock finds it; and all are there again when others have been removed."""
    monkeypatch.setattr(groups, "REST", 0.0)
    names = [f"lock {number:03}" for number in range(FEW + 1)]
    with contextlib.closing(open_register(next(_stores))) as register:
        leave_locks(register, names[1:])
        rows = Rows(register, "memory://", [], list)
        assert (shown(rows), rows.hint) == (names[1:], "")
        leave_locks(register, names[:1])
        assert shown(rows) == []
        monkeypatch.setattr(register, "names", lambda: names[1:])
        assert (shown(rows), rows.hint) == (names[1:], "")


def test_of_too_many_groups_the_wrong_ones_are_shown(full: Register) -> None:
    """However many locks are held, and whatever their names are."""
    full.swap("zoo", b"pork", None)
    leave_locks(full, [f"held {number:04}" for number in range(MOST)], held=DAY, ago=10.0)
    rows = Rows(full, "memory://", [], list)
    assert shown(rows)[-2:] == ["zebra", "zoo"]
    assert rows.trouble == "1002 groups are known, and 1000 are shown: name those that you want to see"


LOCK = {"members": [], "slot": None, "work": None, "since": NOON - 60, "sign": NOON}
SERVICE = LOCK | {"since": NOON - 2 * WEEK}
"""Such as a Celery beat, which is no worker and announces nobody."""


@pytest.mark.parametrize(
    ("found", "matters"),
    [
        (row(), 1),
        (row(**LOCK), 1),
        (row(**LOCK, state="open", renewed=59.0), 1),
        (row(**LOCK, state="open", renewed=61.0), 0),
        (row(**LOCK, state="open", renewed=61.0, paused=True), 1),
        (row(**LOCK, state="silent", renewed=61.0), 1),
        (row(**LOCK, state="silent", renewed=DAY), 0),
        (row(**SERVICE, state="silent", renewed=WEEK - 1), 1),
        (row(**SERVICE, state="open", renewed=WEEK - 1), 1),
        (row(**SERVICE, state="open", renewed=WEEK), 0),
        (row(**LOCK | {"since": 0.0}, state="vacant", renewed=DAY), 0),
        (row(state="open", slot=None, renewed=DAY), 1),
        (row(state="open", members=[], renewed=61.0), 2),
        (row(state="silent", renewed=WEEK), 2),
        (row(state="silent", members=[], renewed=DAY), 1),
        (row(state="silent", members=[], renewed=WEEK), 0),
        (row(state="open", members=[], renewed=3 * WEEK, next=format_instant(round(1000 * (NOON + 4 * WEEK)))), 2),
        (row(state="open", members=[], renewed=3 * WEEK, next=format_instant(round(1000 * (NOON + 2 * WEEK)))), 0),
        (row(**LOCK, state="open", renewed=61.0, feed={"items": None, "done": 2, "hands": {}}), 2),
        (row(**LOCK, state="open", renewed=61.0, feed={"items": 3, "done": 3, "hands": {}}), 0),
        (row(pid=None), 1),
        (row(pid=None, state="unreadable"), 2),
    ],
)
def test_how_much_a_group_matters(found: Any, matters: int) -> None:
    """What may be wrong matters most, and a lock that was given back for longer than it was held not at all."""
    assert weight(found) == matters
