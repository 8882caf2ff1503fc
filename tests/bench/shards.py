"""The idle CPU use of 256 shards on ten members, and the time to rebalance after a member is killed."""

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
from tests.bench import sized
from tests.bench.election import Row, free, memcached

MEMBERS, SHARDS, KILLS = sized((10, 256, 5), (2, 4, 1))


class Member(ShardWorker):
    group, shards = "bench", SHARDS

    def perform(self, shard: int, term: Term) -> None:
        """Do nothing. The member keeps the shard."""


def member(store: str, ttl: float) -> None:
    """Run a member, and print its CPU seconds for each line on stdin."""
    with Member(store=store, lease_ttl=ttl):
        for _ in sys.stdin:
            print(time.process_time(), flush=True)


class Group:
    """A group of member processes."""

    def __init__(self, store: str, ttl: float, register: Register) -> None:
        self.command = [sys.executable, "-m", "tests.bench.shards", store, str(ttl)]
        self.register, self.members = register, list[subprocess.Popen[str]]()
        for _ in range(MEMBERS):
            self.join()

    def join(self) -> None:
        self.members.append(subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

    def wait_until_balanced(self) -> None:
        """Wait until the live members own all shards in equal shares."""
        while True:
            found = describe_ownership(
                read_shard_records(partial(look, self.register), "bench"), 0.0
            )  # a dead owner counts until it is replaced
            counts = {owner.pid: owner.shard_count for owner in found.owners}
            even = counts and max(counts.values()) - min(counts.values()) <= 1
            if even and not found.free and counts.keys() == {process.pid for process in self.members}:
                return
            time.sleep(0.02)

    def cpu(self) -> list[float]:
        """Return each member's CPU seconds."""
        found = []
        for process in self.members:
            assert process.stdin
            assert process.stdout
            process.stdin.write("\n")
            process.stdin.flush()
            found.append(float(process.stdout.readline()))
        return found

    def end(self) -> None:
        for process in self.members:
            process.kill()
            process.communicate()


@contextlib.contextmanager
def balanced_group(ttl: float) -> Iterator[Group]:
    """Yield a balanced group on a dedicated memcached."""
    with memcached() as port, contextlib.closing(open_register(f"memcached://127.0.0.1:{port}")) as register:
        free(register, *(shard_lease_name("bench", shard) for shard in range(SHARDS)))
        members = Group(f"memcached://127.0.0.1:{port}", ttl, register)
        try:
            members.wait_until_balanced()
            yield members
        finally:
            members.end()


def rows() -> Iterator[Row]:
    with balanced_group(ttl=10.0) as members:
        time.sleep(sized(5, 0))
        started, before = time.monotonic(), members.cpu()
        time.sleep(sized(20, 0.2))
        seconds = time.monotonic() - started
        shares = [(now - then) / seconds for now, then in zip(members.cpu(), before, strict=True)]
    most = max(shares)
    what = f"CPU of {SHARDS} shards on {MEMBERS} members, the busiest member"
    yield what, f"{most * 100:.2f} % (median {statistics.median(shares) * 100:.2f} %)", "", ""
    ttl = sized(4.0, 1.5)
    with balanced_group(ttl) as members:
        found = []
        for _ in range(KILLS):
            gone = members.members.pop(random.randrange(MEMBERS))
            time.sleep(random.random() * ttl / 3)  # anywhere between two renewals
            started = time.monotonic()
            gone.kill()
            members.wait_until_balanced()
            found.append(time.monotonic() - started)
            gone.communicate()
            members.join()
            members.wait_until_balanced()
    median, worst = statistics.median(found), max(found)
    yield (
        "time to rebalance after SIGKILL / lease",
        f"{median:.2f} s (worst {worst:.2f} s)",
        f"{median / ttl:.2f}",
        "<= 2",  # including the half lease that a shard's job has to stop
    )


if __name__ == "__main__":
    member(sys.argv[1], float(sys.argv[2]))
