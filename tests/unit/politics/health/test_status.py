"""How `read_status` reads a record's takeover and its owner."""

from dataclasses import replace

import pytest

from election.record import MAX_RECORD_BYTES, Record, State, decode, with_takeover
from politics.health.status import read_status

NOW = 1_800_000_000
CRASHED = Record(1, "a", 1, 10_000, State.HELD, "web1", 11)
SUCCESSOR = Record(2, "b", 1, 10_000, State.HELD, "web2", 22, NOW * 1000, orders={"paused": True})


def stored(record, after=0):
    return read_status("shop/eu/bill", decode("shop/eu/bill", record.encode()), NOW, NOW + after)


def test_takeover_is_shown_for_an_hour():
    record = with_takeover(SUCCESSOR, CRASHED)
    assert stored(record, after=3599).takeover == ("web1:11", "web2:22", NOW * 1000)
    assert stored(record, after=3600).takeover is None


@pytest.mark.parametrize("before", [None, SUCCESSOR, replace(CRASHED, state=State.OPEN)])
def test_other_elections_are_no_takeovers(before):
    assert stored(with_takeover(SUCCESSOR, before)).takeover is None


@pytest.mark.parametrize("value", [7, ["a", "b"], ["\x1b", "b", NOW * 1000], ["a", "b", 2**53]])
def test_malformed_takeover_is_ignored(value):
    assert stored(replace(SUCCESSOR, unknown={"takeover": value})).takeover is None


def test_takeover_never_displaces_a_pause():
    note = {"x": "x" * (MAX_RECORD_BYTES - len(SUCCESSOR.encode()) - 10)}
    status = stored(with_takeover(replace(SUCCESSOR, note=note), CRASHED))
    assert (status.paused, status.takeover) == (True, None)


@pytest.mark.parametrize(
    ("owner", "announces", "scheduler"),
    [(0, False, ""), (4, True, "shop"), (5, False, ""), (7, True, "shop/eu"), (12, True, ""), (13, False, "")],
)
def test_owner(owner, announces, scheduler):
    status = stored(replace(SUCCESSOR, note={"tick": 1, "work": "ran", "owner": owner}))
    assert (status.announces, status.scheduler) == (announces, scheduler)
