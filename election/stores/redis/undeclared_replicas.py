"""Refuses a master that has replicas which its URL does not declare, because a failover could elect two leaders.

The number is not adopted automatically. A master that is cut off reports none, and with one replica there would be no
leader after each failover.
"""

from election.runtime.loggers import guarded_logger, warn_once
from election.stores.redis.server_state import UNSEEN_REPLICAS_ADVICE, UnsuitableRedis

log = guarded_logger("election")

_accepted_addresses: set[str] = set()
"""The masters that this process has seen without replicas. A running worker opens new registers for them too."""


def check_undeclared_replicas(address: str, replicas: int) -> None:
    """Raise `UnsuitableRedis` if a master has replicas when this process first reaches it.

    A replica that attaches later only causes a warning, or a migration or a provider's maintenance would be an outage.
    """
    if not replicas:
        _accepted_addresses.add(address)
        return
    problem = (
        f"has replicas, so a failover could elect two leaders. Add ?replicas={replicas} to every store URL, "
        f"{UNSEEN_REPLICAS_ADVICE}. If no replica is ever promoted while the master runs, add ?replicas=0"
    )
    if address not in _accepted_addresses:
        raise UnsuitableRedis(f"it {problem}")
    warn_once(log, "Redis at %s %s", address, problem)
