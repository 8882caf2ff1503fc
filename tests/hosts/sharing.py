"""Four hosts: a store, and three workers that share buckets, while wires between them are cut. Prints what came of it.

First one worker is cut off from the leader alone, then the leader from everybody.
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
CUT = 2.5 * TTL
"""Seconds without a wire: longer than a worker may go on without an answer."""


def cut(network: Network, host: Host, others: list[Host], yes: bool) -> None:
    """Cut the wires between a host and others, or mend them."""
    for other in others:
        network.wire(host.name, other.name).cut = network.wire(other.name, host.name).cut = yes


def run(folder: Path) -> dict[str, object]:
    """Return the slots that were looked at, what was not done in them, and what was done twice for no reason."""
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
        begun = now()
        cut(network, where[name], [other for other in others if other is not where[name]], yes=True)
        until(lambda: now() > begun + CUT)  # noqa: B023
        cut(network, where[name], [other for other in others if other is not where[name]], yes=False)
        stage.wait("bucket", after=now(), who=name)  # it takes part again
        mine = [(each["t"], (each["slot"], each["bucket"])) for each in stage.events("bucket", who=name)]
        excused |= {max(each for each in mine if each[0] <= begun)[1]}  # the one that it had then
        excused |= {bucket for t, bucket in mine if begun < t < begun + CUT}  # and one that was on its way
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
