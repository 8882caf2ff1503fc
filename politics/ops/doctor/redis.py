"""Findings about the evictions and the replicas of a Redis master. Pure."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from election.values.plurals import counted
from politics.ops.doctor.findings import Finding, advice, fine

if TYPE_CHECKING:  # its package needs an optional dependency
    from election.stores.redis.server_state import RedisState


def check_evictions(state: "RedisState", *, volatile_evictions: bool) -> Finding:
    """Return whether evictions delay new names. `volatile_evictions` is whether the URL has `evictions=volatile`."""
    if state.losses is None:
        return advice(
            "redis",
            f"its counters of evictions and flushes are hidden or may have been reset ({state.policy_text}), so every "
            "new name waits one lease",
            "if CONFIG RESETSTAT (before Redis 7, any CONFIG) has run, stop the tool that runs it, and restart Redis",
        )
    if state.may_have_evicted_cells and state.policy != "noeviction":
        return advice(
            "redis",
            f"has evicted keys ({state.policy_text}). While that continues, every new name waits one lease",
            state.eviction_remedy,
        )
    if not volatile_evictions or state.policy == "noeviction":
        return fine("redis", f"is not evicting keys ({state.policy_text})")
    if state.has_volatile_policy:
        return fine("redis", f"evicts no lease ({state.policy_text}), as long as nobody gives our keys an expiry")
    return advice(
        "redis",
        f"evictions=volatile has no effect ({state.policy_text}), so every new name will wait once Redis is full",
        "set a volatile-* policy, or remove the option",
    )


def check_replicas(declared: int, connected: int, listed: int = 0) -> Iterator[Finding]:
    """Compare the URL's `replicas=` (0 if it has none) with the replicas that follow the master.

    `listed` also counts those that have stopped reporting. Advice uses it, because declaring too few is unsafe.
    """
    listed = max(listed, connected)
    if listed > declared:
        yield advice(
            "redis",
            "has replicas that its URL does not declare, so an automatic failover could elect two leaders",
            f"set ?replicas={listed} in every worker's store URL, or more if other replicas are stopped or chained",
        )
    elif connected < declared:
        yield advice(
            "redis",
            f"has only {connected} of its {counted(declared, 'replica')} connected, "
            "so another failure may leave no leader",
            "restart the missing replicas, or attach them directly to the master: a chained replica confirms nothing",
        )
    elif declared == 1:
        yield advice(
            "redis",
            "has one replica, so losing either server leaves no leader until a replica attaches",
            "deploy a second replica, and set replicas=2",
        )
    elif declared:
        yield fine("redis", f"all {declared} replicas are connected, and a majority of servers confirms each request")
