"""Test workers deterministically, with a fake clock and an in-memory store.

With pytest, use the fixtures `fake_clock`, `fake_store` and `two_workers`. Otherwise use `with Rehearsal() as test:`
and `test.clock`, `test.store` and `test.two_workers`. To call a job directly, pass it a `FakeTerm`. See
docs/testing.md.

Workers run their real code on real threads, but only while the test advances the clock.
"""

# Start reading at `rehearsal`, then `turns`, which schedules the threads. `idle` is behind `fast_forward`, and
# `real_time` behind the locks of async tests and test clients.

from politics.testing.fake_term import FakeTerm
from politics.testing.rehearsal import Rehearsal, TwoWorkers, WorkerStore
from politics.testing.turns import WorkerClock

__all__ = ["FakeTerm", "Rehearsal", "TwoWorkers", "WorkerClock", "WorkerStore"]
