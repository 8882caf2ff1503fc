"""Long-running leaders are groups like any other: their members are listed, and the check notices when all stop."""

import asyncio
import contextlib
import gc
import time
import uuid

import pytest

from election import BadPolicy, ask_to_resign, look, open_register
from election.record import State
from politics.health.status import read_status
from politics.health.verdict import Evidence, Severity, verdict, worst_level
from politics.leading import lead, work_while_leading
from politics.peers.directory import listening, process_directory
from tests.support.commands import politics
from tests.support.leaders import KINDS, beat, service, task
from tests.support.waiting import until


@pytest.fixture
def name():
    return f"watch-{uuid.uuid4().hex[:8]}"


@pytest.fixture
def register(old_store):
    with contextlib.closing(open_register(old_store)) as register:
        yield register


def members(name):
    return [member for member in process_directory().members if member.group == name]


def wait_for_state(register, name, state):
    return until(lambda: (record := look(register, name)) and record.state is state and record)


def level_after(register, name, seconds):
    now = time.time()
    status = read_status(name, look(register, name), written=now - seconds, now=now)
    return worst_level(verdict(status, now, Evidence()))


@pytest.mark.parametrize("kind", KINDS)
def test_leader_and_standby_are_discovered_until_they_stop(old_store, name, kind):
    with kind(name, store=old_store), kind(name, store=old_store), listening() as peers:
        until(lambda: sorted(peer.leads for peer in peers() if peer.group == name) == [False, True])
    until(lambda: not members(name))


@pytest.mark.parametrize("kind", KINDS)
def test_stopped_group_is_reported_after_a_minute_even_without_announcements(old_store, register, name, kind):
    with kind(name, store=old_store, announce=False):
        wait_for_state(register, name, State.HELD)
        assert members(name) == []
    wait_for_state(register, name, State.OPEN)
    levels = [level_after(register, name, seconds) for seconds in (30, 90, 2 * 24 * 3600)]
    assert levels == [Severity.OK, Severity.CRITICAL, Severity.WARNING]


def test_forget_retires_a_stopped_group_until_it_runs_again(old_store, register, name):
    for _ in range(2):
        with service(name, store=old_store, announce=False):
            wait_for_state(register, name, State.HELD)
        assert level_after(register, name, 90) is Severity.CRITICAL
        assert politics("forget", name, "--yes", "--store", old_store).status == 0
        assert level_after(register, name, 90) is Severity.OK


def test_finished_lead_block_is_not_reported(old_store, register, name):
    async def main():
        async with lead(name, store=old_store):
            assert members(name) == []

    asyncio.run(main())
    assert level_after(register, name, 90) is Severity.OK


def test_task_keeps_one_membership_across_its_terms(old_store, register, name):
    with task(name, store=old_store):
        first = wait_for_state(register, name, State.HELD)
        (member,) = members(name)
        ask_to_resign(register, name)
        until(lambda: member.term and member.term.fence > first.fence)
        assert members(name) == [member]
        assert look(register, name).holder == first.holder


def test_task_of_a_closed_loop_withdraws_its_announcement(old_store, register, name):
    async def work():
        loop.stop()
        await asyncio.Event().wait()

    loop = asyncio.new_event_loop()
    asyncio.ensure_future(work_while_leading(name, work, store=old_store), loop=loop)  # noqa: RUF006
    loop.run_forever()
    loop.close()
    ask_to_resign(register, name)
    until(lambda: gc.collect() is not None and not members(name))


def test_announce_must_be_a_bool(old_store, name):
    with pytest.raises(BadPolicy, match="announce"):
        service(name, store=old_store, announce="no")
    with pytest.raises(BadPolicy, match="politics_announce"):
        beat(name, old_store, announce="no")
