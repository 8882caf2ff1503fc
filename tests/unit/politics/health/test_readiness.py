"""When a process could lead."""

from types import SimpleNamespace

import pytest

from politics.health.readiness import why_not_ready


def obstacle(running=True, may_write=True, store_reachable=True, stuck=False):
    healthy = SimpleNamespace(store_reachable=True, stuck=False)
    other = SimpleNamespace(store_reachable=store_reachable, stuck=stuck)
    return why_not_ready([healthy, other], running=running, may_write=may_write)


@pytest.mark.parametrize(
    ("fault", "keyword"),
    [
        ({"running": False}, "ended"),
        ({"store_reachable": False}, "reach"),
        ({"may_write": False}, "write"),
        ({"stuck": True}, "stuck"),
    ],
)
def test_one_fault_is_enough(fault, keyword):
    assert obstacle() is None
    assert keyword in obstacle(**fault)
