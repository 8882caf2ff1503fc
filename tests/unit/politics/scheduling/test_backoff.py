"""A job's failures delay only the retry of a failed run."""

import pytest

from politics import Scheduler, TokenWorker

FAILURES = 12


def scheduler(job):
    jobs = Scheduler("shop", lease_ttl=2)
    jobs.every(1, name="orders")(job)
    return jobs


def worker(job, **options):
    return type("Orders", (TokenWorker,), {"perform": staticmethod(job)})(group="orders", lease_ttl=2, **options)


@pytest.mark.parametrize("last_run", ["fails", "is interrupted"])
@pytest.mark.parametrize(
    "make",
    [scheduler, lambda job: worker(job, iteration_length=1), lambda job: worker(job, schedule="* * * * * *")],
    ids=["scheduler", "interval", "schedule"],
)
def test_failing_job_resumes_promptly_after_an_outage_at_the_end_of_a_run(fake_clock, fake_store, make, last_run):
    runs = []

    def send_orders(term):
        runs.append(term)
        if len(runs) == FAILURES:
            fake_store.cut()
            if last_run == "is interrupted":
                term.lost.wait(60)
                term.check()
        if len(runs) <= FAILURES:
            raise ConnectionError("the database is down")

    with make(send_orders):
        while len(runs) < FAILURES:
            fake_clock.advance(1)
        fake_clock.advance(3)
        fake_store.heal()
        fake_clock.advance(5)
    assert len(runs) > FAILURES
