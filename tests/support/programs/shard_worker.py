"""A `ShardWorker` that logs which shards it owns. It takes the same arguments as `token_worker`."""

from typing import Any

from politics import ShardWorker, Term
from tests.support.programs.token_worker import Diary, main, now

STEP = 0.2


class Sharder(ShardWorker):
    """Logs an `owns` event for each shard every `STEP` seconds."""

    def __init__(
        self, diary: Diary, name: str, *, iteration_length: float = 0.0, seconds: float = 0.0, **options: Any
    ) -> None:
        super().__init__(**options)
        self.diary, self.name = diary, name
        self.fences: dict[int, int] = {}

    def on_assigned(self, shard: int, term: Term) -> None:
        self.fences[shard] = term.fence
        self.claim(shard, term)

    def perform(self, shard: int, term: Term) -> None:
        while not term.lost.wait(STEP):
            self.claim(shard, term)

    def on_revoked(self, shard: int) -> None:
        self.diary.write(self.name, "revoked", shard=shard, fence=self.fences.pop(shard))

    def claim(self, shard: int, term: Term) -> None:
        t = now()  # read first, so that a delay cannot extend the claim
        if left := term.remaining():
            self.diary.write(self.name, "owns", t=t, shard=shard, fence=term.fence, end=t + left)


if __name__ == "__main__":
    main(Sharder)
