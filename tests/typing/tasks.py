"""Tasks in typical use. Type-checked, never run."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, assert_type

from politics.jobs import Job, Jobs, JobWorker, Receipt, Task, current_job

jobs = Jobs("sqlite:///jobs.db", results="memcached://192.0.2.5", lease=10)


@jobs.task
def encode(video: int, *, quality: str = "720p") -> str:
    assert_type(current_job(), Job)
    return f"{video} {quality}"


@jobs.task(retries=3, backoff=0.5, timeout=60, queue="mail", keep=0, name="mail.send")
async def send(to: str) -> None:
    pass


@jobs.task
@dataclass
class Letter:
    to: str

    def perform(self) -> None:
        pass


assert_type(encode(7, quality="1080p"), str)
encode("7")  # type: ignore[arg-type]
encode(7, size=3)  # type: ignore[call-arg]
assert_type(encode.later(7, priority=5, run_at=timedelta(hours=1), key="7"), Receipt)
assert_type(encode.later(7).result(timeout=10), Any)
assert_type(Letter("Ann"), Letter)
jobs.enqueue(Letter("Ann"))
jobs.later(Letter("Ann").perform, priority=1)
task: Task[[str], Any] = send
with JobWorker(jobs, ["mail"], concurrency=2, grace=1) as worker:
    assert_type(worker.running, bool)
