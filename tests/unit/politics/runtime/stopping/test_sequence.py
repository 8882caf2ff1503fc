"""The sequence that stops a job, as a table. Each is asked at second 100, with 10 s of grace and 4 s for an item."""

import math

import pytest

from politics.runtime.stopping.sequence import JobStop, Loops, Seen, StopReason, next_step

SHUTDOWN, TIME_LIMIT, CANCEL = StopReason.SHUTDOWN, StopReason.TIME_LIMIT, StopReason.CANCEL
HANDOVER, EXPIRY, SUPERSEDED = StopReason.HANDOVER, StopReason.EXPIRY, StopReason.SUPERSEDED
NEVER = math.inf

JOBS = {
    "in a loop": Seen(was_in_loop=True),
    "in one call": Seen(),
    "in a loop, without a lease": Seen(was_in_loop=True, has_lease=False),
    "in one call, without a lease": Seen(has_lease=False),
    "that may finish": Seen(was_in_loop=True, may_finish=True),
    "that is a hook or a service": Seen(is_run=False),
}
TABLE = [
    # When its outermost loop is stopped, when its inner loops are, and when the wait is over.
    (SHUTDOWN, "in a loop", 110, 112, 114),
    (TIME_LIMIT, "in a loop", 110, 112, 114),
    (CANCEL, "in a loop", 110, 112, 114),
    (HANDOVER, "in a loop", 110, 120, 400),
    (EXPIRY, "in a loop, without a lease", 100, 102, 104),
    (SUPERSEDED, "in a loop, without a lease", 100, 110, NEVER),
    (SHUTDOWN, "in one call", 110, 112, 110),
    (TIME_LIMIT, "in one call", 110, 112, 110),
    (CANCEL, "in one call", 110, 112, 110),
    (HANDOVER, "in one call", 110, 120, 400),
    (EXPIRY, "in one call, without a lease", 100, 102, 104),
    (SUPERSEDED, "in one call, without a lease", 100, 110, NEVER),
    (HANDOVER, "in a loop, without a lease", 110, 112, 114),
    (HANDOVER, "in one call, without a lease", 110, 112, 110),
    (SHUTDOWN, "that may finish", NEVER, NEVER, 110),
    (TIME_LIMIT, "that may finish", 110, 112, 114),
    (CANCEL, "that may finish", 110, 112, 114),
    (EXPIRY, "that may finish", 100, 102, 104),
    (SUPERSEDED, "that may finish", 100, 110, NEVER),
    (SHUTDOWN, "that is a hook or a service", NEVER, NEVER, 110),
    (TIME_LIMIT, "that is a hook or a service", NEVER, NEVER, 110),
    (HANDOVER, "that is a hook or a service", NEVER, NEVER, 110),
    (EXPIRY, "that is a hook or a service", 100, 102, 104),
]


def stop_for(reason):
    return JobStop(reason, asked_at=100, grace=10, item_seconds=4)


def steps(reason, job):
    """Yield the steps of a job that never returns, each at the time that the previous one has named."""
    now = 100
    while now < 500:
        step = next_step(stop_for(reason), JOBS[job], now)
        yield now, step
        assert step.next_at > now
        now = step.next_at


@pytest.mark.parametrize(("reason", "job", "outermost_at", "inner_at", "over_at"), TABLE)
def test_steps_come_at_their_times(reason, job, outermost_at, inner_at, over_at):
    def first(condition):
        return next((now for now, step in steps(reason, job) if condition(step)), NEVER)

    assert first(lambda step: step.loops) == outermost_at
    assert first(lambda step: step.loops is Loops.ALL) == pytest.approx(inner_at, abs=0.06)
    assert first(lambda step: step.is_over) == over_at


@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize("reason", StopReason)
def test_wait_that_is_over_stays_over(reason, job):
    is_over = [step.is_over for _now, step in steps(reason, job)]
    assert is_over == sorted(is_over)


@pytest.mark.parametrize(("reason", "loops"), [(SHUTDOWN, Loops.OUTERMOST), (EXPIRY, Loops.ALL)])
def test_loop_that_begins_after_the_wait_loses_its_item_only_without_a_lease(reason, loops):
    assert next_step(stop_for(reason), Seen(), 200).loops is loops
