"""What shards cost: CPU of 256 on ten members at rest, and how long it takes until a killed member is made up for."""

import contextlib
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial

from election import Register, look, open_register
from politics import ShardWorker, Term
from politics.sharding.balance import shard_lease_name
from politics.sharding.ownership import describe_ownership, read_shard_records
from tests.bench.election import Row, free, memcached

MEMBERS, SHARDS, KILLS = 10, 256, 5


class Member(ShardWorker):
    """Owns shards, and does nothing."""

    group, shards = "bench", SHARDS

    def perform(self, shard: int, term: Term) -> None:
        """Return: the shard stays ours."""


def member(store: str, ttl: float) -> None:
    """Be a member; print the seconds of CPU used so far for each line that arrives."""
    with Member(store=store, lease_ttl=ttl):
        for _ in sys.stdin:
            print(time.process_time(), flush=True)


class Crowd:
    """Ten members, each in a process."""

    def __init__(self, store: str, ttl: float, register: Register) -> None:
        self.command = [sys.executable, "-m", "tests.bench.shards", store, str(ttl)]
        self.register, self.members = register, list[subprocess.Popen[str]]()
        for _ in range(MEMBERS):
            self.join()

    def join(self) -> None:
        """Start one more."""
        self.members.append(subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

    def rest(self) -> None:
        """Wait until those who live share all shards evenly."""
        while True:
            found = describe_ownership(
                read_shard_records(partial(look, self.register), "bench"), 0.0
            )  # a dead owner counts until it is replaced
            counts = {owner["pid"]: owner["count"] for owner in found["owners"]}
            even = counts and max(counts.values()) - min(counts.values()) <= 1
            if even and not found["free"] and counts.keys() == {each.pid for each in self.members}:
                return
            time.sleep(0.02)

    def cpu(self) -> list[float]:
        """The seconds of CPU that each has used."""
        found = []
        for each in self.members:
            assert each.stdin
            assert each.stdout
            each.stdin.write("\n")
            each.stdin.flush()
            found.append(float(each.stdout.readline()))
        return found

    def end(self) -> None:
        """Kill them all."""
        for each in self.members:
            each.kill()
            each.communicate()


@contextlib.contextmanager
def crowd(ttl: float) -> Iterator[Crowd]:
    """Ten members at rest, on a memcached of their own."""
    with memcached() as port, contextlib.closing(open_register(f"memcached://127.0.0.1:{port}")) as register:
        free(register, *(shard_lease_name("bench", shard) for shard in range(SHARDS)))
        members = Crowd(f"memcached://127.0.0.1:{port}", ttl, register)
        try:
            members.rest()
            yield members
        finally:
            members.end()


def rows() -> Iterator[Row]:
    """All rows."""
    with crowd(ttl=10.0) as members:
        time.sleep(5)
        begun, before = time.monotonic(), members.cpu()
        time.sleep(20)
        seconds = time.monotonic() - begun
        shares = [(now - then) / seconds for now, then in zip(members.cpu(), before, strict=True)]
    most = max(shares)
    what = f"CPU of {SHARDS} shards on {MEMBERS} members, the busiest member / one core"
    yield what, f"{most * 100:.2f} % (median {statistics.median(shares) * 100:.2f} %)", f"{most:.4f}", "<= 0.05"
    ttl = 4.0
    with crowd(ttl) as members:
        found = []
        for _ in range(KILLS):
            gone = members.members.pop(random.randrange(MEMBERS))
            time.sleep(random.random() * ttl / 3)  # anywhere between two renewals
            begun = time.monotonic()
            gone.kill()
            members.rest()
            found.append(time.monotonic() - begun)
            gone.communicate()
            members.join()
            members.rest()
    median, worst = statistics.median(found), max(found)
    yield "time to rest after a kill / lease", f"{median:.2f} s (worst {worst:.2f} s)", f"{median / ttl:.2f}", "<= 1.5"


if __name__ == "__main__":
    member(sys.argv[1], float(sys.argv[2]))
