"""A world of locks on a full Redis with `evictions=volatile`, and the breakages of its fingerprint.

The server evicts the cache's keys all the time. Under another policy it evicts the cells too. An operator may set one
for a moment, and the provider of a managed service may set one for good, without a counted `CONFIG SET`.
"""

import re
from dataclasses import replace
from typing import Any

from election.stores.redis import server_state
from election.stores.redis.server_state import RedisState
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import Store
from tests.simulation.witness import WitnessLink, WitnessWorld
from tests.simulation.world import Fault, World

PROCESS_FAULTS = ("pause", "cut", "cut", "kill")
EVICTION_FAULTS = ("brief policy", "brief policy", "uncounted policy", "flush", "restore", "slow", *PROCESS_FAULTS)
NO_MATCH = re.compile(rb"(?!)")


class EvictionLink(WitnessLink):
    """A connection that derives the fingerprint from `INFO`, as the real adapter does."""

    world: "EvictionWorld"

    def fingerprint(self, store: Store) -> str:
        world = self.world
        world.evicted_keys += 1
        lines = [
            f"run_id:{store.generation}{self.alias}",
            "master_replid:1",
            "role:master",
            f"maxmemory_policy:{world.eviction_policy}",
            f"evicted_keys:{world.evicted_keys}",
            "# Commandstats",
            f"cmdstat_flushall:calls={world.flushes}",
            f"cmdstat_config|set:calls={world.config_sets}",
        ]
        return server_state.parse_state("\r\n".join(lines).encode(), 0, volatile_evictions=True).fingerprint


class EvictionWorld(WitnessWorld):
    """A world whose server starts with a policy that spares the cells."""

    link = EvictionLink

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.eviction_policy = "volatile-lru"
        self.evicted_keys = 0
        self.flushes = 0
        self.config_sets = 0

    def inject(self, fault: Fault) -> None:
        match fault.kind:
            case "brief policy":
                self.config_sets += 2
                self.eviction_policy = "volatile-lru"
            case "uncounted policy":
                self.eviction_policy = "allkeys-lru"
            case "flush":
                self.flushes += 1
            case _:
                super().inject(fault)
                return
        super().inject(replace(fault, kind="flush"))  # all three lose every cell


def breakage(what: str, patch: tuple[Any, str, Any], fault: str) -> Breakage:
    kinds = (fault, fault, *PROCESS_FAULTS)
    return Breakage("witness", what, (patch,), kinds, EvictionWorld, SHORT_SECONDS)


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [
    ("locks on a full Redis", EVICTION_FAULTS, EvictionWorld)
]
CAUGHT = (
    breakage("only the current policy counts", (server_state, "CONFIG_SET_COUNTER", NO_MATCH), "brief policy"),
    breakage("every policy spares the cells", (RedisState, "has_volatile_policy", True), "uncounted policy"),
    breakage("a volatile policy excuses a flush", (server_state, "LOSS_COUNTERS", NO_MATCH), "flush"),
)
