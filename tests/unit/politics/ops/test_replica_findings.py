"""What `politics doctor` says about the replicas of a Redis master."""

import pytest

from politics.ops.doctor.findings import Level
from politics.ops.doctor.redis import check_replicas


@pytest.mark.parametrize(
    ("declared", "connected", "keyword"),
    [(1, 2, "replicas=2"), (2, 1, "only 1 of its 2"), (1, 1, "a second replica")],
)
def test_unsafe_or_fragile_replication_gets_advice(declared, connected, keyword):
    (finding,) = check_replicas(declared, connected)
    assert finding.level is Level.ADVICE
    assert keyword in repr(finding)


def test_two_declared_replicas_are_fine_and_a_single_server_has_no_finding():
    assert [finding.level for finding in check_replicas(2, 2)] == [Level.FINE]
    assert list(check_replicas(0, 0)) == []
