"""What a Redis server says of itself: whether it can keep leases, and whether it may have lost any."""

import hashlib
import re
from typing import NamedTuple

# The counters in `INFO` that grow when cells may have been lost.
LOSSES = re.compile(rb"^(evicted_keys:\d+|cmdstat_(?:flushall|flushdb|swapdb|debug):calls=\d+)", re.M)
# Somebody may have set the counters to zero. Before Redis 7 all uses of CONFIG have one counter.
RESET = re.compile(rb"^cmdstat_config(?:\|resetstat)?:calls=[1-9]", re.M)
FIELD = re.compile(rb"^(\w+):([^\r\n]*)\r?$", re.M)


class UnfitRedis(Exception):
    """The server cannot keep leases. The message says why, and what to do."""


class RedisState(NamedTuple):
    """What a server says of itself. This changes when cells may have been lost, or old ones may have come back."""

    generation: str
    replid: bytes
    losses: tuple[bytes, ...] | None
    """The counters of losses; None if we cannot believe them."""


def state_of(said: bytes, db: int) -> RedisState:
    """Return the state of a server from its answer to `INFO all`.

    Raises:
        UnfitRedis: the server cannot keep leases.
    """
    fields = dict(FIELD.findall(said))
    if b"sentinel_masters" in fields:
        raise UnfitRedis("it is a Sentinel, which keeps no data: name the master itself")
    if fields.get(b"cluster_enabled") == b"1":
        raise UnfitRedis(
            "it belongs to a Redis Cluster, which moves keys and fails over by itself: use a single server"
        )
    if (role := fields.get(b"role")) != b"master":
        raise UnfitRedis(f"its role is {(role or b'unknown').decode(errors='replace')}, not master: name the master")
    run, replid = fields.get(b"run_id"), fields.get(b"master_replid")
    if not run or not replid:
        raise UnfitRedis(
            "it does not say whether older data have come back (run_id, master_replid), as some hosted servers do not: "
            "use another Redis or Valkey, or a store of another kind"
        )
    counts = b"evicted_keys" in fields and b"# Commandstats" in said and not RESET.search(said)
    generation = hashlib.sha256(b"%b %b %d" % (run, replid, db)).hexdigest()[:32]
    return RedisState(generation, replid, tuple(LOSSES.findall(said)) if counts else None)
