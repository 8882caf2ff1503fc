"""Rows of groups that are known only from their members' announcements."""

from dataclasses import replace

import pytest

from election import Candidate
from election.observation import Observation
from election.record import Record, State
from election.stores.memory import MemoryRegister
from politics.health.status import LeaseStatus
from politics.ops.status.polling.announced import from_announcements
from politics.ops.status.row import Row
from politics.ops.status.wording import state_label
from politics.peers.membership import Membership
from politics.peers.peer import Peer, parse
from politics.worker.record.failures import Failures
from politics.worker.turn_taking.yielding import keeps_failing


@pytest.mark.parametrize(("store", "is_unreachable"), [("memcached:1", False), ("", True)])
def test_members_without_a_leader_are_handing_over_unless_none_has_a_store(store, is_unreachable):
    members = tuple(Peer("billing", host, host, 7, store) for host in ("web1", "web2"))
    row = from_announcements(Row(LeaseStatus("billing", 0.0), 0.0, members=members))
    assert row.announced
    assert row.lease.leader is None
    assert bool(row.store_error) == is_unreachable


@pytest.mark.parametrize(("failures", "label"), [(2, "active"), (3, "failing")])
def test_member_announces_a_job_that_keeps_failing(failures, label):
    register = MemoryRegister()
    record = Record(1, "a", 1, 10_000, State.HELD, "web1", 7, 1, note=Failures(failures, "OSError").note())
    membership = Membership(Candidate(register, "billing"), register)
    membership.uses_mdns = False
    membership.join(lambda: {"billing": Observation(record)}, keeps_failing)
    try:
        member = parse(replace(membership.as_peer(), fence=1).properties())
    finally:
        membership.leave()
    assert state_label(from_announcements(Row(LeaseStatus("billing", 0.0), 0.0, members=(member,)))) == label
