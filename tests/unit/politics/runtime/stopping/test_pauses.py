"""When a job pauses for its renewer, and when it is left alone. The clock moves only if the job or a pause moves it."""

import sys

import pytest

from politics import TokenWorker
from politics.runtime.stopping.pauses import TRACED_LINES, Pauses

LONGEST = 0.5


class Job:
    """Takes steps that hold the GIL, in a process that has just stalled."""

    def __init__(self):
        self.worked = self.paused = 0.0
        self.renewed_at = 0.0
        self.pauses = Pauses(self, lambda: self.now() < self.renewed_at, LONGEST)

    def now(self):
        return self.worked + self.paused

    def wait(self, _event, seconds):
        self.paused += seconds

    def run(self, steps, seconds):
        self.pauses.begin([sys._getframe()])
        for _ in range(steps):
            self.worked += seconds


@pytest.fixture
def job():
    job = Job()
    yield job
    job.pauses.close()


def is_traced(function=Job.run):
    return any(sys.monitoring.get_local_events(tool, function.__code__) for tool in (3, 4))


@pytest.mark.parametrize("renewal_seconds", [0, 0.3])
def test_job_pauses_only_until_the_renewal(job, renewal_seconds):
    job.renewed_at = renewal_seconds
    job.run(steps=10, seconds=1)
    assert job.paused == pytest.approx(renewal_seconds, abs=0.01)


@pytest.mark.parametrize(("seconds", "pause"), [(0.1, 0.1), (2, LONGEST)])
def test_job_keeps_half_its_time_during_an_outage(job, seconds, pause):
    job.renewed_at = 10**6
    job.run(steps=100, seconds=seconds)
    assert job.paused == pytest.approx(100 * pause, rel=0.12)


@pytest.mark.parametrize(("steps", "is_still_traced"), [(10, True), (TRACED_LINES, False)])
def test_tracing_ends_by_itself(job, steps, is_still_traced):
    job.run(steps, seconds=0)
    assert is_traced() == is_still_traced


def test_job_that_has_returned_is_never_traced(job):
    job.pauses.close()
    job.run(steps=1, seconds=0)
    assert not is_traced()


def test_job_under_a_debugger_is_left_alone(job):
    def trace(*_):
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        job.run(steps=1, seconds=0)
    finally:
        sys.settrace(before)
    assert not is_traced()


def test_tracing_of_an_idle_job_ends_a_lease_after_the_stall(fake_clock, fake_store):
    def idle(term):
        term.lost.wait(3600)

    worker = TokenWorker(iteration_length=7200, lease_ttl=10, group="idle")
    worker.start(idle)
    fake_clock.advance(1)
    fake_clock.pause(worker)
    fake_clock.advance(2)
    fake_clock.resume()
    fake_clock.advance(9)
    assert is_traced(idle)
    fake_clock.advance(2)
    assert not is_traced(idle)
