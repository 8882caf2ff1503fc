"""The list of attacks (a world and its faults), and of all breakages."""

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
    ("election", KINDS, World),
    ("election with corrupt records", EDITS, World),
    ("election with restored backups", RESTORES, BackupWorld),
    ("election behind a proxy that outlives memcached", PROXIED, ProxyWorld),
    ("change notifications", HINTS, HintWorld),
    ("change notifications with a healthy store", CALM, HintWorld),
    ("schedules", TICKS, TickWorld),
    ("schedules with large clock jumps", LEAPS, LeapWorld),
    ("schedules that change", LEAPS, ChangeWorld),
    ("schedules with corrupt records", SPOILT_TICKS, TickWorld),
    ("ticks that kill their process", HANDOVERS, CrashWorld),
    ("pauses with lost records", WIPES, PauseWorld),
    ("workers with priorities", KINDS, RankedWorld),
    ("shared leases", SHARED, SharedWorld),
    ("election on a quorum", QUORUM, QuorumWorld),
    ("election on a quorum whose servers restart", RESTARTS, QuorumWorld),
    ("buckets", NETWORK, SharingWorld),
    ("buckets with crashes only", KILLS, SharingWorld),
    ("buckets assigned in batches", NETWORK, BatchWorld),
    *retries.ATTACKS,
]

OWN_FAULTS = sorted({(b.kinds, b.world) for b in CAUGHT} - {(kinds, make) for _, kinds, make in ATTACKS}, key=str)
"""The custom fault mixes of breakages. Each must be harmless while the rules are intact."""
