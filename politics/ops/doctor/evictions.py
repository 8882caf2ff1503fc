"""The finding about the evictions of a Redis master. Pure."""

from typing import TYPE_CHECKING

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
