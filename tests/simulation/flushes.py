"""A world of locks on a memcached that is also a cache, and the breakages of its fingerprint.

The server is flushed at once, after a delay, or with a time in the past. It also evicts cells and restarts. Its clock
ticks once per lease. A real flush also erases the server's identity. Here the identity survives, so that this second
guard cannot hide a mistake in the first.
"""

import math
from dataclasses import replace
from typing import Any

from election.stores.memcached import server_state
from election.stores.memcached.server_state import CLOCK_AT_START_SECONDS, DATA_LOSS_STATS, Stats, flush_fingerprint
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import Store
from tests.simulation.witness import WitnessLink, WitnessWorld
from tests.simulation.world import Fault, World

FLUSHES = ("flush", "delayed flush", "delayed flush", "backdated flush")
FLUSH_FAULTS = (*FLUSHES, "evict", "restart", "restart and flush", "pause", "cut", "cut", "slow", "kill", "kill")


class FlushLink(WitnessLink):
    """A connection that derives the fingerprint from the server's statistics, as the real adapter does."""

    world: "FlushWorld"

    def generation(self, version: Any) -> str:
        return ""

    def fingerprint(self, store: Store) -> str:
        stats = self.world.counters | {b"uptime": self.world.server_time() - CLOCK_AT_START_SECONDS}
        settings = {b"oldest": self.world.oldest}
        return server_state.flush_fingerprint(str(store.incarnation), stats, settings) or ""


class FlushWorld(WitnessWorld):
    """A world whose server was flushed once, long ago."""

    link = FlushLink

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.store.generation = ""
        self.store.lossy = True
        self.counters = dict.fromkeys(DATA_LOSS_STATS, 0) | {b"cmd_flush": 1}
        self.oldest = 1
        self.delayed_flushes = 0

    def server_time(self) -> int:
        return math.floor(self.now - self.store.started) + CLOCK_AT_START_SECONDS

    def inject(self, fault: Fault) -> None:
        match fault.kind:
            case "flush":
                self.request_flush(self.server_time() - 1)
            case "delayed flush":
                self.request_flush(self.server_time() + 1 + math.ceil(fault.seconds))
            case "backdated flush":
                self.request_flush(1)
            case "restart and flush":  # the count and the time of flushes return
                super().inject(replace(fault, kind="restart"))
                self.request_flush(1)
            case _:
                super().inject(fault)

    def lose_cells(self, fault: Fault) -> None:
        super().lose_cells(fault)
        if fault.kind == "evict":
            self.counters[b"evictions"] += 1
        elif fault.kind == "restart":
            self.counters = dict.fromkeys(DATA_LOSS_STATS, 0)
            self.oldest = 0

    def request_flush(self, oldest: int) -> None:
        """Count a flush now, and drop whatever is written until the server's second `oldest` has ended."""
        self.counters[b"cmd_flush"] += 1
        self.store.lossy = True
        self.oldest = oldest
        if oldest < self.server_time():
            self.empty()
            return
        delay = self.store.started + oldest - CLOCK_AT_START_SECONDS - self.now
        for fraction in (0.001, 0.5, 0.999):
            self.after(delay + fraction, self.continue_delayed_flush)

    def continue_delayed_flush(self) -> None:
        if self.oldest == self.server_time():  # a later flush or a restart cancels it
            self.delayed_flushes += 1
            self.empty()

    def empty(self) -> None:
        self.fault_count += 1
        self.quiet_since = max(self.quiet_since, self.now)
        self.store.lose("flush", self.now, self.rng)


def ignores_pending_flush(epoch: str, stats: Stats, settings: Stats) -> str | None:
    return flush_fingerprint(epoch, {**stats, b"uptime": 10**6}, settings)


def ends_flush_a_second_early(epoch: str, stats: Stats, settings: Stats) -> str | None:
    return flush_fingerprint(epoch, {**stats, b"uptime": stats[b"uptime"] + 1}, settings)


def ignores_flush_count(epoch: str, stats: Stats, settings: Stats) -> str | None:
    return flush_fingerprint(epoch, {**stats, b"cmd_flush": 1}, settings)


def ignores_evictions(epoch: str, stats: Stats, settings: Stats) -> str | None:
    return flush_fingerprint(epoch, {**stats, b"evictions": 0}, settings)


def ignores_identity(epoch: str, stats: Stats, settings: Stats) -> str | None:
    return flush_fingerprint("", stats, settings)


def breakage(what: str, broken: Any) -> Breakage:
    patches = ((server_state, "flush_fingerprint", broken),)
    return Breakage("witness", what, patches, FLUSH_FAULTS, FlushWorld, SHORT_SECONDS)


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [("locks on a flushed cache", FLUSH_FAULTS, FlushWorld)]
CAUGHT = (
    breakage("a delayed flush is over once it is counted", ignores_pending_flush),
    breakage("a delayed flush is over once it starts", ends_flush_a_second_early),
    breakage("only the time of the last flush counts", ignores_flush_count),
    breakage("a flushed server's fingerprint survives an eviction", ignores_evictions),
    breakage("a flushed server's fingerprint survives a restart", ignores_identity),
)
