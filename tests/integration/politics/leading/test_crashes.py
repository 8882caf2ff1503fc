"""A long-running leader is failing once five in a row have died within a minute, as a shard is."""

import asyncio
import contextlib
import os
from dataclasses import replace

import pytest

from election import Candidate, LeasePolicy, look, open_register
from election.locks.rules import ALWAYS, CONTINUOUS_KEY
from election.record import State
from politics import Group, lead
from politics.worker.record.attempts import CRASHES, MAX_CRASHES
from tests.support.leaders import KINDS
from tests.support.waiting import DEADLINE, STEADY_TTL, until

NAME = "catalog"


@pytest.fixture
def register(old_store):
    with contextlib.closing(open_register(old_store)) as register:
        yield register


def leave_record(register, state, crashes):
    """Store the last record of a leader on another host, whose lease is short."""
    Candidate(register, NAME, LeasePolicy(ttl=STEADY_TTL)).campaign(DEADLINE).resign()
    note = {CONTINUOUS_KEY: ALWAYS, CRASHES: crashes}
    record = replace(look(register, NAME), state=state, note=note, pid=1, ttl_ms=100)
    assert register.swap(NAME, record.encode(), register.read(NAME).version)


def own_record(register):
    return until(lambda: (record := look(register, NAME)).pid == os.getpid() and record.state is State.HELD and record)


def reasons(store):
    return [problem.reason for problem in Group(NAME, store=store).status().problems]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("state", "crashes", "expected"),
    [(State.HELD, MAX_CRASHES, ["failing"]), (State.OPEN, MAX_CRASHES - 1, [])],
    ids=["crash", "handover"],
)
def test_crash_is_counted_but_a_handover_is_not(old_store, register, kind, state, crashes, expected):
    leave_record(register, state, MAX_CRASHES - 1)
    with kind(NAME, store=old_store, announce=False):
        assert own_record(register).note[CRASHES] == crashes
        assert reasons(old_store) == expected


def test_lead_block_counts_no_crashes(old_store, register):
    """Short blocks would never last the minute that ends the count."""

    async def main():
        async with lead(NAME, store=old_store):
            return own_record(register)

    leave_record(register, State.HELD, MAX_CRASHES - 1)
    assert CRASHES not in asyncio.run(main()).note
