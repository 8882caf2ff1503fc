"""A Python candidate and client-go, as used by kube-controller-manager, exclude each other on one Lease."""

import pytest

from election import Candidate, LeasePolicy, NotElected, look
from election.cell import write_orders
from election.record import State
from tests.support.processes import running
from tests.support.servers.kubernetes import controller_manager_command
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.xdist_group("kubernetes store")

TTL = 3
ELECTED = "successfully acquired lease"


def test_each_waits_for_the_other_and_takes_over(cluster, namespace, url, opened):
    go = controller_manager_command(
        cluster.api,
        "--controllers=ttl",
        f"--leader-elect-resource-namespace={namespace}",
        "--leader-elect-resource-name=shared",
        "--leader-elect-lease-duration=4s",
        "--leader-elect-renew-deadline=3s",
        "--leader-elect-retry-period=300ms",
    )
    register = opened(url)
    candidate = Candidate(register, "shared", LeasePolicy(TTL))
    term = candidate.campaign(DEADLINE)
    with running(*go) as manager:
        manager.line("attempting to acquire leader lease")
        assert not term.lost.wait(2 * TTL)
        assert not any(ELECTED in line for line in manager.lines)

        term.resign()
        manager.line(ELECTED)
        write_orders(register, "shared", lambda _: {"note": "from an operator"})
        with pytest.raises(NotElected):
            candidate.campaign(2 * TTL)
        record = look(register, "shared")
        assert (record.state, record.orders) == (State.HELD, {"note": "from an operator"})
        assert record.host in cluster.api.kubectl("-n", namespace, "get", "lease")
        assert manager.popen.poll() is None, "it exits if it loses the Lease"

    with candidate.campaign(DEADLINE) as successor:
        assert successor.fence > term.fence
