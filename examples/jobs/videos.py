"""Call methods of objects in the background: `python videos.py`.

To use a separate worker process, run `python videos.py put` and then `politics work videos.py:jobs`.
"""

import os
import sys
from dataclasses import dataclass
from datetime import timedelta

from politics.jobs import Jobs, JobWorker, NoResult

DATABASE = os.environ.get("POLITICS_JOBS", "sqlite:///videos.db")
jobs = Jobs(DATABASE)


@jobs.task
@dataclass
class Video:
    """The worker rebuilds the object from its serialized fields. For database models, see `Jobs.task`."""

    name: str

    def encode(self, quality: str = "720p") -> str:
        return f"{self.name} is encoded with {quality}"


@jobs.task(retries=0)
@dataclass
class Newsletter:
    """An object with a `perform` method can be enqueued directly."""

    to: str

    def perform(self) -> str:
        if "@" not in self.to:
            raise ValueError(f"{self.to!r} is not an email address")
        return f"{self.to} received the newsletter"


def main() -> None:
    video = Video("holidays")
    receipts = [
        jobs.later(video.encode),
        jobs.later(video.encode, quality="1080p", priority=5),
        jobs.enqueue(Newsletter("ann@example.com"), run_at=timedelta(seconds=1)),
    ]
    lost = jobs.enqueue(Newsletter("bob"))
    if sys.argv[1:] == ["put"]:
        return
    with JobWorker(jobs):
        for receipt in receipts:
            print(receipt.result(timeout=60))
        try:
            lost.result(timeout=60)
        except NoResult as exc:
            print(exc)


if __name__ == "__main__":
    main()
