"""A worker that shares buckets, with a diary.

    python -m tests.support.programs.bucket_worker DIARY NAME '{"store": "memcached://…", "group": "pork", "buckets":
    16}'

In the diary each bucket is a group of its own. So whoever verifies that no two lead one group at the same time verifies
that no two have one bucket.
"""

import threading
from typing import Any

from politics import StaticQueueWorker, Term
from tests.support.programs.token_worker import STEP, Diary, Witness, main, now


class Sharer(Witness, StaticQueueWorker):
    """Works on each bucket for `seconds`, and writes down every moment at which it claims to have it."""

    def __init__(self, diary: Diary, name: str, *, seconds: float = 0.0, fails: int = -1, **options: Any) -> None:
        super().__init__(**options)
        self.diary, self.name, self.seconds, self.fails = diary, name, seconds, fails
        self.over, self.go_on = threading.Event(), threading.Event()

    def perform(self, bucket: int, term: Term) -> None:
        about = {"slot": term.iteration, "bucket": bucket}
        self.claim(term, "bucket", group=f"bucket {bucket}", takeover=term.takeover, **about)
        end = now() + self.seconds
        try:
            if bucket == self.fails:
                self.fails = -1
                raise ValueError("the pork is off")
            while now() < end and not self.go_on.is_set():
                term.check()
                self.claim(term, group=f"bucket {bucket}")
                term.lost.wait(min(STEP, end - now()))
            self.tell("done", **about)
        finally:
            self.tell("over", fence=term.fence, valid=term.valid, **about)


if __name__ == "__main__":
    main(Sharer)
