"""Random faults from a seed, on several hosts, and a report on what became of the promise: `make chaos MINUTES=5`.

    python -m tests.hosts.chaos --minutes 5 --seed 7 --store redis
    python -m tests.hosts.chaos                         each line of the input names a fault, each is answered in JSON

There are four hosts, as network namespaces: the store on one, and a worker with a lease of 1 s on each of the others,
with real processes and signals. (A quorum has three hosts more, and SQLite's file is shared by all.) A software switch
cuts the network, and delays and loses packets. The seed decides which faults there are, whom they hit and for how long,
up to 2.5 leases. What comes of them is up to the machine. With a third of the faults a second one happens at the same
time.

Each claim of leadership (every 20 ms) and each effect (an append to a file behind `FenceGuard`) is written into a
diary, which is studied afterwards (`report`). Two leaders at a time and a slot that is repeated unannounced must not be
there. A refused effect is normal: the process was late between its last check and its write, and the fence did what it
is for.

Each store suffers the faults that make sense for it. Every server is killed, started again, stopped for a while,
frozen, and cut off. Only memcached is also flushed and made to evict. Of a quorum's servers one at a time is restarted,
replaced by an empty one, frozen, flushed or cut off. The leader has to go on meanwhile, and the report names each time
for which nobody led. Two at a time hide the store. PostgreSQL does not run as root, so it needs real root, who may
become another user.

**How long nobody led**, at most, in twelve runs with memcached (docs/safety.md has their result). A single fault may
cost a lease, a poll and a second: 2.06 s.

    fault                       times   after it began   after it ended
    answers to the leader cut      51           0.44 s           0.18 s
    leader and record lost         56           1.18 s           0.86 s
    leader cut from standbys       59           0.05 s           0.02 s
    leader cut from store          50           1.10 s           0.02 s
    leader killed                  53           1.08 s           0.76 s
    leader paused                  45           1.07 s           0.05 s
    leader told to stop            48           0.13 s           0.02 s
    memcached filled               56           0.03 s           0.02 s
    memcached flushed              43           0.03 s           0.02 s
    memcached restarted            52           0.09 s           0.02 s
    packets delayed                49           0.48 s           0.10 s
    packets lost                   40           0.42 s           0.02 s
    standby cut from store         43           0.03 s           0.02 s
    standby killed                 51           1.02 s           0.61 s
    standby paused                 45           0.04 s           0.02 s

    While one of these hides the store from everybody, nobody can lead. The bound counts from its end.

    everybody cut from store       54           2.27 s           1.41 s
    memcached down                 50           2.52 s           1.08 s
    memcached frozen               48           2.69 s           1.06 s
    most packets lost              46           2.32 s           1.90 s
    packets held up                53           3.01 s           1.37 s

    two at once (no bound)        504           4.25 s           1.45 s
"""

import argparse
import contextlib
import itertools
import json
import queue
import random
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from tests.hosts.cluster import Cluster
from tests.hosts.faults import faults
from tests.hosts.kinds import KINDS
from tests.hosts.network import INSIDE, require
from tests.hosts.prefork import Nursery
from tests.hosts.report import BOUND, SEVERAL, TTL, Injection, study
from tests.support.harness import ROOT
from tests.support.programs.token_worker import Diary, now
from tests.support.waiting import DEADLINE, SOON, until

HOLD = 1.8 * TTL
"""Seconds that a single fault lasts which may cost the leader its lease."""
SPELL = 1.2 * TTL
"""Seconds that one lasts which must not: longer than a lease."""


class Chaos:
    """Injects faults into a cluster, one or two at a time, and waits after each until somebody leads."""

    def __init__(self, cluster: Cluster, rng: random.Random, over: threading.Event) -> None:
        self.cluster, self.rng, self.over = cluster, rng, over
        self.faults = faults(cluster.kind)
        self.injections: list[Injection] = []
        self.beats: list[float] = []

    def feel_the_pulse(self) -> None:
        """Note when the store answers this process, in which the switch runs. A stall of both shows."""
        while True:
            if self.cluster.servers[0].answers():
                self.beats.append(now())
            threading.Event().wait(TTL / 20)

    def inject(self, kind: str, *kinds: str, hold: Callable[[], object]) -> Injection:
        """Inject the first fault and a little later the others, mend them when `hold` returns, wait for a leader."""
        began = now()
        with contextlib.ExitStack() as suffered:
            suffered.enter_context(self.suffer(kind))
            for other in kinds:
                self.over.wait(self.rng.uniform(0, TTL))
                suffered.enter_context(self.suffer(other))
            hold()
        fault = self.faults[kind]
        amnesia = fault.amnesia or (bool(kinds) and self.cluster.kind.forgets)
        spared = fault.spares and not kinds
        injection = Injection(SEVERAL if kinds else kind, began, now(), fault.hides, amnesia, spared)
        self.injections.append(injection)
        until(lambda: self.cluster.led_since(injection.ended), f"a leader after {kind} {' '.join(kinds)}")
        return injection

    @contextlib.contextmanager
    def suffer(self, kind: str) -> Iterator[None]:
        """One fault, which the diary tells of."""
        diary = Diary(self.cluster.diary)
        diary.write("chaos", "fault", kind=kind)
        with self.faults[kind].inject(self.cluster):
            yield
            diary.write("chaos", "mended", kind=kind)

    def rounds(self, seconds: float) -> None:
        """Faults of every kind in a random order, a third of them in company, until `seconds` are over."""
        end, bag = now() + seconds, list[str]()
        while now() < end and not self.over.is_set():
            if not bag:
                bag = self.rng.sample(sorted(self.faults), len(self.faults))
            kind = bag.pop()
            store = self.faults[kind].store
            others = [name for name, other in self.faults.items() if name != kind and not (store and other.store)]
            company = [self.rng.choice(others)] if self.rng.random() < 1 / 3 else []
            self.inject(kind, *company, hold=partial(self.over.wait, self.rng.uniform(0, 2.5 * TTL)))
            # Time for everybody to find out that the network works again: a call to the store may take half a second.
            self.over.wait(self.rng.uniform(0.6, 1.2))


def inside(folder: Path, seed: int, minutes: float, store: str) -> int:
    """The whole of a run, in a world of its own. The end of the input ends it early, whatever it is doing."""
    nursery = Nursery()
    rng, over, lines = random.Random(seed), threading.Event(), queue.SimpleQueue[str]()

    def listen() -> None:
        for line in sys.stdin:
            lines.put(line.strip())
        lines.put("")
        over.set()

    threading.Thread(target=listen, daemon=True).start()
    options = {
        "iteration_length": rng.choice([0.5, 2.0, 6.0]) if minutes else 0.5,
        "seconds": rng.choice([0.2, 1.0, 3.0]) if minutes else 0.2,
        "sticky": rng.random() < 0.5 if minutes else True,
        "on_failover": rng.choice(["rerun", "skip"]) if minutes else "rerun",
    }
    trouble = []
    (folder / "effects").touch()
    with Cluster(folder, rng, KINDS[store], nursery, **options) as cluster:
        chaos = Chaos(cluster, rng, over)
        try:
            if minutes:
                chaos.rounds(60 * minutes)
            else:
                if store == "memcached":
                    threading.Thread(target=chaos.feel_the_pulse, daemon=True).start()
                for line in iter(lines.get, ""):
                    answer(chaos, line)
        except (AssertionError, OSError, subprocess.TimeoutExpired) as exc:
            trouble.append(f"{type(exc).__name__}: {exc}")
    report = study(cluster.events, chaos.injections)
    report.trouble += trouble
    report.left_behind += cluster.left
    fences = [int(line.split()[0]) for line in (folder / "effects").open()]
    if fences != sorted(fences):
        report.overlaps.append("an effect has landed behind one with a larger fence")
    if minutes:
        print(f"seed {seed}, {store}, {json.dumps(options)}\n{report}", flush=True)
    else:
        print(json.dumps({"broken": report.broken}), flush=True)
    return bool(report.broken)


def answer(chaos: Chaos, kind: str) -> None:
    """Inject one fault, and say in JSON what came of it.

    It begins when the leader has renewed its lease, so that the others have seen what it does. Otherwise the fault
    before it would still be at work. One that is to make a successor lasts until there is one.
    """
    calm = now()
    until(lambda: chaos.cluster.led_since(calm), "a leader who renews")
    leader, fence, moves = chaos.cluster.worker, chaos.cluster.fence, chaos.faults[kind].moves
    hold: Callable[[], object] = partial(chaos.over.wait, HOLD if moves is None else SPELL)
    if moves:
        hold = partial(until, lambda: chaos.cluster.leader() and chaos.cluster.fence != fence, "a successor")
    injection = chaos.inject(kind, hold=hold)
    report = study(chaos.cluster.events, [injection], BOUND + SOON)
    moved = chaos.cluster.fence != fence
    # It claims every 20 ms. So this machine has not let it run for a large part of its lease; or not the store, or us.
    events = [each for each in chaos.cluster.events if each["t"] > calm]
    claims = [each["t"] for each in events if each.get("fence") == fence]
    beats = [beat for beat in chaos.beats if beat > calm]
    stalled = any(
        later - earlier > TTL / 4 for times in (claims, beats) for earlier, later in itertools.pairwise(times)
    )
    # No fault that spares the leader delays an answer to it for so long that it gives up.
    stalled |= any(each["who"] == leader and "timed out" in each.get("text", "") for each in events)
    found = {"moved": moved, "stalled": stalled, "broken": report.broken, "late": report.late}
    print(json.dumps(found), flush=True)


@contextlib.contextmanager
def world(
    seed: int, minutes: float = 0.0, keep: bool = False, store: str = "memcached"
) -> Iterator["subprocess.Popen[str]"]:
    """Such a run in a world of its own, which is ended when this context is left, or this process ends.

    Raises:
        AssertionError: this system does not let us make hosts.
    """
    require()
    folder = tempfile.mkdtemp(prefix="politics-hosts-")
    run = ["-m", "tests.hosts.chaos", f"--seed={seed}", f"--minutes={minutes}", f"--inside={folder}"]
    run.append(f"--store={store}")
    pipes = {"stdin": subprocess.PIPE, "stdout": None if minutes else subprocess.PIPE}
    # In a session of its own, so that Ctrl-C reaches us only: then we end its input, and it reports.
    process = subprocess.Popen([*INSIDE, sys.executable, *run], cwd=ROOT, text=True, start_new_session=True, **pipes)
    with process:
        try:
            yield process
        except KeyboardInterrupt:
            assert process.stdin
            process.stdin.close()
            process.wait(DEADLINE)
            raise
        finally:
            process.kill()
            if process.wait() == 1 or keep:
                print(f"the diary of this run is kept in {folder}", flush=True)
            else:
                shutil.rmtree(folder)


def main() -> int:
    """The command line; returns the exit status: 1 when the promise was broken."""
    parser = argparse.ArgumentParser(description="Several hosts, one leader, and every fault that we know of.")
    parser.add_argument("--minutes", type=float, default=0.0)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--store", choices=KINDS, default="memcached")
    parser.add_argument("--keep", action="store_true", help="keep the diary, also when no promise was broken")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.inside:
        return inside(given.inside, given.seed, given.minutes, given.store)
    print(f"seed {given.seed}, {given.store}: about {given.minutes:g} minutes", flush=True)
    try:
        with world(given.seed, given.minutes, given.keep, given.store) as process:
            return process.wait()
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
