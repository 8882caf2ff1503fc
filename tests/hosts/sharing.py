"""A store and three workers that share buckets across partitions. Prints the outcome as JSON.

First one worker is partitioned from the leader, and then the leader from all other hosts.
"""

import json
import random
import tempfile
from collections import Counter
from pathlib import Path

from tests.hosts.kinds import memcached
from tests.hosts.network import Host, Network
from tests.support.harness import Stage
from tests.support.programs.token_worker import now
from tests.support.waiting import until

TTL, BUCKETS = 2.0, 8
PARTITION_SECONDS = 2.5 * TTL
"""The duration of a partition in seconds. It is longer than a worker's session lasts without a renewal."""


def cut(network: Network, host: Host, others: list[Host], yes: bool) -> None:
    """Cut or repair the links between a host and others."""
    for other in others:
        network.wire(host.name, other.name).cut = network.wire(other.name, host.name).cut = yes


def run(folder: Path) -> dict[str, object]:
    """Return the number of slots checked, the missing buckets, and the buckets that were repeated without cause."""
    network = Network(random.Random(1))
    store, *hosts = (network.add(name) for name in ("store", "one", "two", "three"))
    outside = network.connect("store")
    network.start()
    server = memcached(store.within, store.address, outside, folder)
    server.start()
    url = f"memcached://{store.address}:{server.port}"
    stage = Stage(
        folder, program="tests.support.programs.bucket_worker", store=url, group="pork", buckets=BUCKETS, lease_ttl=TTL
    )
    stage.options |= {"seconds": 0.1, "iteration_length": 1.0, "sticky": True, "grace": 2.0}
    where = {}
    for host in hosts:
        (process,) = stage.start(within=[*host.within, "env", f"POLITICS_INTERFACES={host.address}"])
        where[process.name] = host
    until(lambda: any(each["slot"] > 1 for each in stage.events("done")), "a bucket of the third slot, or a later one")
    leader, _ = stage.elected()
    parted = next(name for name in where if name != leader.name)
    excused = set()
    for name, others in ((parted, [where[leader.name]]), (leader.name, [store, *hosts])):
        seen = len(stage.events("bucket", who=name))
        until(lambda: len(stage.events("bucket", who=name)) > seen, f"a bucket of {name}")  # noqa: B023
        started = now()
        cut(network, where[name], [other for other in others if other is not where[name]], yes=True)
        until(lambda: now() > started + PARTITION_SECONDS)  # noqa: B023
        cut(network, where[name], [other for other in others if other is not where[name]], yes=False)
        stage.wait("bucket", after=now(), who=name)  # it has rejoined
        mine = [(each["t"], (each["slot"], each["bucket"])) for each in stage.events("bucket", who=name)]
        excused |= {max(each for each in mine if each[0] <= started)[1]}  # its bucket when the partition started
        excused |= {
            bucket for t, bucket in mine if started < t < started + PARTITION_SECONDS
        }  # and any assignment in flight
    until(lambda: len({each["slot"] for each in stage.events("done")}) > 4, "a fifth slot")
    stage.end()
    stage.verify()
    done = Counter((each["slot"], each["bucket"]) for each in stage.events("done"))
    *slots, _ = sorted({slot for slot, _ in done})
    missing = [(slot, bucket) for slot in slots for bucket in range(BUCKETS) if not done[slot, bucket]]
    return {"slots": len(slots), "missing": missing, "twice": [n for n in done if done[n] > 1 and n not in excused]}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        print(json.dumps(run(Path(place))), flush=True)
