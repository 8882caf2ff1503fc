"""What `politics status` and its check say about members that are stopping, not eligible, or have different jobs."""

from dataclasses import replace

import pytest

from politics.cli.output.status_json import json_row
from politics.health.status import JobKind, LeaseState, LeaseStatus, Process
from politics.ops.status.health_check import Status, check_problems
from politics.ops.status.row import Row
from politics.ops.status.summaries import detail_lines
from politics.peers.obstacles import Obstacles
from politics.peers.peer import Peer, parse

NOW = 1_800_000_000
LED = LeaseStatus("mail", NOW, LeaseState.LED, JobKind.SCHEDULE, Process("web1", 1), ttl=10, work="ran", due=NOW + 600)
FREE = replace(LED, state=LeaseState.OPEN, written=NOW - 1000, announced_as="mail", next_tick_ms=(NOW + 600) * 1000)
LATE = replace(FREE, due=NOW - 100)
INELIGIBLE = {"_obstacles": Obstacles(ineligible=True)}
CUT_OFF = {"_obstacles": Obstacles(store_down=True)}
LEADER = {"fence": 7}
STOPPING = {"_stopping": True}


def polled(lease, *members):
    peers = [Peer("mail", f"id{n}", f"web{n}", 1, "memcached:a", **fields) for n, fields in enumerate(members, 1)]
    return Row(lease, NOW, store_identity="memcached:a", members=tuple(parse(peer.properties()) for peer in peers))


def test_member_that_is_not_eligible_is_no_standby():
    row = polled(LED, LEADER, INELIGIBLE)
    assert "not eligible" in [*detail_lines(row, wide=False)][-1]
    assert [member.get("cannot_lead") for member in json_row(row)["members"]] == [None, "ineligible"]


@pytest.mark.parametrize(
    ("lease", "members", "status", "keyword"),
    [
        (LED, [LEADER, INELIGIBLE], Status.OK, "is the leader"),
        (FREE, [INELIGIBLE, INELIGIBLE], Status.OK, "next tick"),  # it may be eligible by then
        (LED, [LEADER, INELIGIBLE, CUT_OFF], Status.WARNING, "web3:1 cannot reach its store."),
        (LATE, [INELIGIBLE, INELIGIBLE], Status.CRITICAL, "web1:1 is not eligible"),
        (LATE, [INELIGIBLE, CUT_OFF], Status.CRITICAL, "`eligible()`"),
        (LeaseStatus("mail", NOW, LeaseState.MISSING), [INELIGIBLE], Status.CRITICAL, "`eligible()`"),
        (LATE, [INELIGIBLE, {}], Status.CRITICAL, "restart"),
        (LATE, [STOPPING], Status.CRITICAL, "stopping"),
        (LATE, [STOPPING, {}], Status.CRITICAL, "restart"),
    ],
)
def test_check_gives_the_real_reason(lease, members, status, keyword):
    found, text = check_problems([polled(lease, *members)])
    assert (found, keyword in text, "restart" in text) == (status, True, keyword == "restart")


def test_different_jobs_are_named_but_do_not_fail_the_check():
    row = polled(LED, LEADER | {"_job_name": "mail.Reminders"}, {"_job_name": "csv.Exports"})
    status, checked = check_problems([row])
    assert status is Status.OK
    for text in (checked, "\n".join(detail_lines(row, wide=False))):
        assert "mail.Reminders on web1:1" in text
        assert "csv.Exports on web2:1" in text
