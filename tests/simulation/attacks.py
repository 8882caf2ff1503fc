"""All attacks that there are: each kind of world with its faults, and each broken rule with those that show it."""

from collections.abc import Sequence

from tests.simulation import (
    backups,
    breakages,
    broken_sharing,
    broken_ticks,
    crashes,
    failing_hosts,
    proxy,
    retries,
    shared,
)
from tests.simulation.backups import RESTORES, BackupWorld
from tests.simulation.batches import BatchWorld
from tests.simulation.crashes import HANDOVERS, WIPES, CrashWorld, PauseWorld
from tests.simulation.hints import CALM, HINTS, HintWorld
from tests.simulation.network import NETWORK
from tests.simulation.priorities import CAUGHT as BROKEN_PRIORITIES
from tests.simulation.priorities import RankedWorld
from tests.simulation.proxy import PROXIED, ProxyWorld
from tests.simulation.quorum import QUORUM, RESTARTS, QuorumWorld
from tests.simulation.shared import SHARED, SharedWorld
from tests.simulation.sharing import KILLS, SharingWorld
from tests.simulation.ticks import LEAPS, TICKS, ChangeWorld, LeapWorld, TickWorld
from tests.simulation.world import EDITS, KINDS, World

CAUGHT = breakages.CAUGHT + backups.CAUGHT + broken_ticks.CAUGHT + broken_sharing.CAUGHT + shared.CAUGHT
CAUGHT += failing_hosts.CAUGHT + proxy.CAUGHT + crashes.CAUGHT + retries.CAUGHT
CAUGHT += BROKEN_PRIORITIES
NEVER_CAUGHT = breakages.NEVER_CAUGHT + backups.NEVER_CAUGHT + broken_sharing.NEVER_CAUGHT

SPOILT_TICKS = (*TICKS, *["spoil"] * 4)
ATTACKS: list[tuple[str, Sequence[str], type[World]]] = [
    ("the promise", KINDS, World),
    ("the promise, with records that nobody can read", EDITS, World),
    ("the promise, with backups that are restored", RESTORES, BackupWorld),
    ("the promise, behind a proxy that outlives memcached", PROXIED, ProxyWorld),
    ("the promise, with hints", HINTS, HintWorld),
    ("the promise, with hints and no other faults", CALM, HintWorld),
    ("the promise, with schedules", TICKS, TickWorld),
    ("the promise, with schedules and clocks that leap", LEAPS, LeapWorld),
    ("the promise, with schedules that change", LEAPS, ChangeWorld),
    ("the promise, with schedules and records that nobody can read", SPOILT_TICKS, TickWorld),
    ("ticks that kill their process", HANDOVERS, CrashWorld),
    ("pauses, with records that are lost", WIPES, PauseWorld),
    ("workers with priorities", KINDS, RankedWorld),
    ("the promise, with a lease that several share", SHARED, SharedWorld),
    ("the promise, above a quorum", QUORUM, QuorumWorld),
    ("the promise, above a quorum that restarts", RESTARTS, QuorumWorld),
    ("the promise, with buckets", NETWORK, SharingWorld),
    ("the promise, with buckets and deaths alone", KILLS, SharingWorld),
    ("the promise, with buckets that are assigned several at a time", NETWORK, BatchWorld),
    *retries.ATTACKS,
]

OWN_FAULTS = sorted({(b.kinds, b.world) for b in CAUGHT} - {(kinds, make) for _, kinds, make in ATTACKS}, key=str)
"""Where a rule is attacked with faults of its own: these faults alone must break nothing."""
