"""A `Scheduler` in typical use. Type-checked, never run."""

from collections.abc import Mapping
from datetime import datetime
from typing import assert_type

from politics import Event, Scheduler, Term, next_ticks
from politics.scheduling.job_watch import ScheduledJob

jobs = Scheduler("shop", servers=["192.0.2.5:11211"], lease_ttl=2, threads=4, on_event=print)


@jobs.cron("0 3 * * *", timezone="Europe/Berlin", catch_up="all", deadline=60, jitter=5, name="billing")
def bill(term: Term) -> int:
    return term.fence


@jobs.every(0.5, on_error="retry")
async def drain(term: Term) -> None:
    pass


def report_times() -> dict[int, tuple[str | None, str]]:
    return {7: ("0 9 * * *", "Europe/Berlin")}


async def sync_intervals() -> dict[str, float]:
    return {"acme": 300}


@jobs.each(report_times, refresh="1m", on_overrun="catch_up")
def send_report(customer_id: int, term: Term) -> str:
    return f"{customer_id} {term.tick}"


@jobs.each(sync_intervals)
async def sync(account: str) -> None:
    pass


@jobs.manual
def rebuild() -> int:
    return 0


@jobs.manual(time_limit="1h")
def export() -> int:
    return 0


def test(term: Term) -> None:
    assert_type(send_report(7, term), str)
    assert_type((rebuild(), export()), tuple[int, int])
    assert_type(next_ticks(report_times()[7], 3), list[datetime])
    assert_type(bill(term), int)


assert_type(jobs.jobs, Mapping[str, ScheduledJob])
assert_type(jobs.running, bool)
with jobs as running:
    assert_type(running, Scheduler)
jobs.stop(grace=1)


class Shop(Scheduler):
    def on_event(self, event: Event) -> None:
        pass
