"""Interprets Redis's `INFO` output: whether the server can hold leases, and whether it may have lost any."""

import hashlib
import re
from typing import NamedTuple

# The counters in `INFO` that grow when cells may have been lost.
LOSS_COUNTERS = re.compile(rb"^(evicted_keys:\d+|cmdstat_(?:flushall|flushdb|swapdb|debug):calls=\d+)", re.M)
# The counters may have been reset. Before Redis 7, all CONFIG subcommands share one counter.
STATS_RESET = re.compile(rb"^cmdstat_config(?:\|resetstat)?:calls=[1-9]", re.M)
FIELD = re.compile(rb"^(\w+):([^\r\n]*)\r?$", re.M)


class UnsuitableRedis(Exception):
    """The server cannot safely hold leases."""


class RedisState(NamedTuple):
    """A fingerprint of the server that changes whenever cells may have been lost or rolled back."""

    generation: str
    replid: bytes
    losses: tuple[bytes, ...] | None
    """The data-loss counters, or None if they are missing or may have been reset."""


def parse_state(info: bytes, db: int) -> RedisState:
    """Parse the response to `INFO all`.

    Raises:
        UnsuitableRedis: The server cannot safely hold leases.
    """
    fields = dict(FIELD.findall(info))
    if b"sentinel_masters" in fields:
        raise UnsuitableRedis("it is a Sentinel, which holds no data. Connect to the master")
    if fields.get(b"cluster_enabled") == b"1":
        raise UnsuitableRedis("it is part of a Redis Cluster, which moves keys and fails over. Use a single server")
    if (role := fields.get(b"role")) != b"master":
        raise UnsuitableRedis(f"its role is {(role or b'unknown').decode(errors='replace')}. Connect to the master")
    run, replid = fields.get(b"run_id"), fields.get(b"master_replid")
    if not run or not replid:
        raise UnsuitableRedis(
            "it does not report run_id and master_replid, which are needed to detect rollbacks. Some hosted servers "
            "hide them. Use another Redis or Valkey, or a different store"
        )
    counts = b"evicted_keys" in fields and b"# Commandstats" in info and not STATS_RESET.search(info)
    generation = hashlib.sha256(b"%b %b %d" % (run, replid, db)).hexdigest()[:32]
    return RedisState(generation, replid, tuple(LOSS_COUNTERS.findall(info)) if counts else None)
