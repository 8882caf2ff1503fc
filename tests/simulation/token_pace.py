"""A world whose terms are shorter than a millisecond, and the breakage of the pace of fencing tokens (rule 7)."""

import contextlib
from collections.abc import Iterator
from typing import Any

import election.candidate
import election.rules
from election import Candidate, LeasePolicy
from tests.simulation.breakages import Breakage
from tests.simulation.store import DRIFT, TTL
from tests.simulation.threads import Event, SimClock, simulate
from tests.simulation.world import World

PACE_FAULTS = ("pause", "cut", "kill", "duplicate")
BURST_SECONDS = 0.02
BUSY_POLICY = LeasePolicy(ttl=0.1 * TTL, drift=DRIFT, poll_every=0.02 * TTL)


class PaceWorld(World):
    """Now and then, a process takes a lease as fast as it can. Then the store loses that record."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.paced_takeovers = 0

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with super()._patched(), simulate(election.candidate, "wait_in_real_time", self.wait_on_own_clock):
            yield

    def wait_on_own_clock(self, seconds: float) -> None:
        self.paced_takeovers += 1
        SimClock(self.current_process()).wait(Event(), seconds)

    def latency(self) -> float:
        return self.rng.uniform(10e-6, 20e-6)

    def hold(self, candidate: Candidate) -> None:
        """Make bursts. After each, a candidate that has seen none of their tokens takes the lease."""
        clock = candidate._clock
        options: dict[str, Any] = {"clock": clock, "renew_with": candidate._renew_with, "rng": candidate._rng}
        while True:
            clock.wait(Event(), self.rng.uniform(0, 8) * TTL)
            busy = Candidate(candidate._register, "busy", BUSY_POLICY, **options)
            busy.campaign().resign()
            end = self.now + BURST_SECONDS
            while self.now < end:
                busy.campaign().resign()
            self.store.cells.pop("busy", None)
            self.store.lossy = True
            Candidate(candidate._register, "busy", BUSY_POLICY, **options).campaign().resign()


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [("terms under a millisecond", PACE_FAULTS, PaceWorld)]
CAUGHT = (Breakage("7", "tokens outrun the clock", ((election.rules, "TOKEN_SECONDS", 0),), PACE_FAULTS, PaceWorld),)
