"""Plays a seed with real workers on the fake clock, and returns the ledger that they write."""

import itertools
import logging
import random
from unittest.mock import patch

from politics import ShardWorker, Term
from politics.runtime.daemon import life_cycle_of
from politics.testing import Rehearsal
from tests.simulation.ledger.timeline import LEASE_SECONDS, RECOVERY_SECONDS, STOP_SECONDS
from tests.simulation.shard_ledger.judge import SHARDS, Line

EVENTS = ("kill", "kill", "kill_and_replace", "join", "join", "stop", "drain", "replace", "rolling_deployment")
EVENTS_PER_SEED = 10
MAX_WORKERS = 4
FAILOVER_SECONDS = RECOVERY_SECONDS + STOP_SECONDS
HOOK_SECONDS = (0, 0.5, 2, 4)
"""How long a group's `on_assigned` may take."""
FAILURE_RATES = (0, 0, 0.2)
"""How often a group's `on_assigned` and `perform` raise."""
SETTLE_SECONDS = 90
"""Longer than a failover followed by the longest backoff."""
STEADY_SECONDS = 8
"""Longer than a member leaves a free shard to the others."""


def play(seed: int) -> list[Line]:
    """Play this seed's events, and then leave the workers alone until every shard has been started."""
    logging.disable(logging.CRITICAL)  # formatting each failure's traceback would be slow
    try:
        # The members' random IDs break ties between their shares, so they come from the seed too.
        with Rehearsal() as test, patch("os.urandom", random.Random(seed).randbytes):
            hosts = Hosts(test, random.Random(seed))
            for _ in range(EVENTS_PER_SEED):
                hosts.play_event()
            return hosts.finish()
    finally:
        logging.disable(logging.NOTSET)


class Mailer(ShardWorker):
    """Writes each call of its hooks and its job in the ledger."""

    group = "mailer"
    shards = SHARDS
    grace = 300

    def __init__(self, hosts: "Hosts", number: int) -> None:
        super().__init__()
        self.hosts = hosts
        self.number = number
        self.working = set[int]()
        self.slow = set[int]()
        """The shards whose jobs go on after `term.lost`, until they are taken out of this set."""

    def on_assigned(self, shard: int, term: Term) -> None:
        self.hosts.write(self, "assigned", shard)
        self.hosts.wait(0, self.hosts.hook_seconds)
        if self.hosts.fails():
            self.hosts.write(self, "failed to set up", shard)
            raise ConnectionError("the cache is busy")

    def perform(self, shard: int, term: Term) -> None:
        self.hosts.write(self, "began", shard, takeover=term.takeover)
        if self.hosts.fails():
            self.hosts.write(self, "failed", shard)
            raise ConnectionError("the mail server is busy")
        self.working.add(shard)
        term.lost.wait()
        while shard in self.slow:
            self.hosts.wait(1, 4)
        self.working.remove(shard)
        if shard % 2:  # a job may either return or raise when it is asked to stop
            term.check()

    def on_revoked(self, shard: int) -> None:
        self.hosts.wait(0, 0.5)
        self.hosts.write(self, "revoked", shard)


class Hosts:
    """The processes of one group, each with one worker."""

    def __init__(self, test: Rehearsal, rng: random.Random) -> None:
        self.hook_seconds = rng.choice(HOOK_SECONDS)
        self._failure_rate = rng.choice(FAILURE_RATES)
        self._clock = test.clock
        self._zero = test.clock.now()
        self._rng = rng
        self._numbers = itertools.count(1)
        self._workers = list[Mailer]()
        self._ledger = list[Line]()
        for _ in range(rng.randint(1, 3)):
            self._start()
        self._clock.advance(RECOVERY_SECONDS)

    def play_event(self) -> None:
        """Play a random event. It often comes just as a shard changes hands, such as at the end of a failover."""
        if self._rng.random() < 0.6:
            self._wait_for_a_new_owner()
            self.wait(0, 1)
        else:
            self.wait(0, LEASE_SECONDS)
        getattr(self, self._rng.choice(EVENTS))()

    def finish(self) -> list[Line]:
        self._failure_rate = 0
        self._clock.advance(FAILOVER_SECONDS)
        for _ in range(SETTLE_SECONDS):
            if sum(len(worker.working) for worker in self._workers) == SHARDS:
                break
            self._clock.advance(1)
        return list(self._ledger)  # a copy, because the killed workers wake up when the rehearsal ends

    # For the workers.

    def write(self, worker: Mailer, what: str, shard: int | None = None, *, takeover: bool = False) -> None:
        self._ledger.append(Line(self._clock.now() - self._zero, worker.number, what, shard, takeover))

    def wait(self, shortest: float, longest: float) -> None:
        self._clock.advance(self._rng.uniform(shortest, longest))

    def fails(self) -> bool:
        return self._rng.random() < self._failure_rate

    # Events. Each leaves at least one process.

    def kill(self) -> None:
        self._kill(self._rng.choice(self._workers))
        if not self._workers:
            self._start()

    def kill_and_replace(self) -> None:
        """Kill a process. Its replacement starts at about the time when the others take its shards."""
        self._kill(self._rng.choice(self._workers))
        self.wait(LEASE_SECONDS, FAILOVER_SECONDS)
        self._start()

    def join(self) -> None:
        self._start()
        if len(self._workers) > MAX_WORKERS:
            self._stop(self._workers[0])

    def stop(self) -> None:
        self._stop(self._rng.choice(self._workers))
        if not self._workers:
            self._start()

    def drain(self) -> None:
        """Stop a process that is slow to finish some of its shards. The others must serve the rest meanwhile."""
        worker = self._rng.choice(self._workers)
        self._workers.remove(worker)
        worker.slow = set(self._rng.sample(sorted(worker.working), min(len(worker.working), self._rng.randint(1, 3))))
        life_cycle_of(worker).shut_down("asked to stop")  # `stop()` would wait for the jobs
        if not self._workers or self._rng.random() < 0.5:
            self.wait(0, LEASE_SECONDS)
            self._start()
        self._wait_until_steady([worker, *self._workers])
        self.write(worker, "still drains")
        if self._rng.random() < 0.3:
            self._clock.pause(worker)
            self.write(worker, "killed")
        worker.slow.clear()

    def replace(self) -> None:
        self._replace(self._rng.choice(self._workers))

    def rolling_deployment(self) -> None:
        for worker in list(self._workers):
            self._replace(worker)
            self.wait(0, 2)

    # Processes.

    def _start(self) -> None:
        worker = Mailer(self, next(self._numbers))
        worker.start()
        self._workers.append(worker)

    def _stop(self, worker: Mailer) -> None:
        self._workers.remove(worker)
        worker.stop()

    def _kill(self, worker: Mailer) -> None:
        self._workers.remove(worker)
        self._clock.pause(worker)
        self.write(worker, "killed")

    def _replace(self, worker: Mailer) -> None:
        """Start a process, either before or after this one stops."""
        if self._rng.random() < 0.5:
            self._start()
            self.wait(0, 2)
            self._stop(worker)
        else:
            self._stop(worker)
            self.wait(0, 2)
            self._start()

    def _wait_for_a_new_owner(self) -> None:
        """Wait until `on_assigned` is called, for at most the length of a failover."""
        known = len(self._ledger)
        end = self._clock.now() + FAILOVER_SECONDS
        while self._clock.now() < end and not any(line.what == "assigned" for line in self._ledger[known:]):
            self._clock.advance(0.25)

    def _wait_until_steady(self, workers: list[Mailer]) -> None:
        """Let nothing fail, and wait until these workers have served all shards for `STEADY_SECONDS` on end."""
        failure_rate = self._failure_rate
        self._failure_rate = 0
        steady_seconds = 0
        for _ in range(SETTLE_SECONDS + STEADY_SECONDS):
            self._clock.advance(1)
            steady_seconds += 1
            if sum(len(worker.working) for worker in workers) < SHARDS:
                steady_seconds = 0
            if steady_seconds == STEADY_SECONDS:
                break
        self._failure_rate = failure_rate
