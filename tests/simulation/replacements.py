"""A world whose memcached is replaced by an empty server that has been running for a long time.

The processes use the real adapter, as in `proxy`. The old server stops before the address moves.
"""

from dataclasses import replace

from election.stores.memcached import first_use
from election.stores.memcached.connection import ServerConnection
from election.stores.memcached.server_state import Stats
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.proxy import ProxyWorld
from tests.simulation.world import Fault, World

REPLACEMENT_FAULTS = (*["replace"] * 4, "restart", "pause", "cut", "cut", "slow", "loss", "kill", "stop")


class ReplacementWorld(ProxyWorld):
    """A world with the fault `replace`."""

    replacements = 0

    def inject(self, fault: Fault) -> None:
        if fault.kind != "replace":
            super().inject(fault)
            return
        super().inject(replace(fault, kind="restart"))
        self.store.started -= self.rng.uniform(10, 1000)
        self.replacements += 1


def counts_from_the_start(stats: Stats, seconds: float, first_use: int | None) -> bool:
    return False


def keeps_first_use_across_epochs(self: first_use.FirstUse, connection: ServerConnection, epoch: str) -> int | None:
    return next(iter(self._uptime_by_epoch.values()), None) or _read(self, connection, epoch)


_read = first_use.FirstUse._read


def breakage(what: str, patch: tuple[object, str, object]) -> Breakage:
    return Breakage("first use", what, (patch,), REPLACEMENT_FAULTS, ReplacementWorld, 2 * SHORT_SECONDS)


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [
    ("election on a memcached that is replaced", REPLACEMENT_FAULTS, ReplacementWorld)
]
CAUGHT = (
    breakage("a memcached counts from its start", (first_use, "is_newly_used", counts_from_the_start)),
    breakage("a first use outlives its server", (first_use.FirstUse, "_read", keeps_first_use_across_epochs)),
)
