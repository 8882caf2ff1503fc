"""What `CanceledRun` concludes if the lease has changed hands between two of its polls."""

from dataclasses import replace

import pytest

from election.clock import wall_ms
from election.record import Record, State, Takeover
from election.stores.memory import MemoryRegister
from politics.ops.canceled_run import CanceledRun

EARLIER = Takeover("web0:10", "web1:11", 5000)
LATER = Takeover("web1:11", "web2:22", 4000)
"""Its writer's clock is behind."""


def follow(before, after):
    """Cancel a run whose leader has just renewed, and let another host record its end."""
    running = {"slot": 7, "work": "running", "left_ms": 1000}
    leader = Record(1, "a", 1, 3_600_000, State.HELD, "web1", 11, wall_ms(), note=running, takeover=before)
    successor = replace(leader, fence=2, holder="b", host="web2", pid=22, note=running | {"work": "done"})
    register = MemoryRegister()
    register.swap("bill", replace(successor, takeover=after).encode(), None)
    return CanceledRun(register, "bill", leader)


@pytest.mark.parametrize("before", [None, EARLIER])
def test_run_may_go_on_after_a_takeover(before):
    run = follow(before, LATER)
    assert (run.has_ended(), run.is_out_of_reach) == (False, True)
    assert "11 on web1" in run.describe_problem()


@pytest.mark.parametrize(("before", "after"), [(None, None), (EARLIER, EARLIER), (EARLIER, None)])
def test_run_has_ended_after_a_handover(before, after):
    assert follow(before, after).has_ended()


def test_run_has_ended_after_a_takeover_if_its_process_has_exited(monkeypatch):
    monkeypatch.setattr("politics.ops.canceled_run.is_alive", lambda _pid, _tag: False)
    assert follow(None, LATER).has_ended()
