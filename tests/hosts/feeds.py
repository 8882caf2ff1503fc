"""A feed on three hosts, with a temporary partition between the feeder and one worker. Prints item counts as JSON.

The store is a shared file, so the feeder stays elected and the partitioned worker still knows its address.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.hosts.network import Host, Network
from tests.support.processes import ROOT
from tests.support.waiting import until

COUNT, PAUSE, TTL = 600, 0.01, 1.0


def main() -> None:
    network = Network(random.Random(1))
    hosts = [network.add(name) for name in ("one", "two", "three")]
    network.start()
    with tempfile.TemporaryDirectory() as directory:
        diary = Path(directory, "diary")
        diary.touch()
        options = {"count": COUNT, "pause": PAUSE, "store": f"sqlite:///{directory}/store.db", "ttl": TTL}

        def start(host: Host) -> "subprocess.Popen[bytes]":
            command = [
                *host.within,
                sys.executable,
                "-m",
                "tests.support.programs.feed_consumer",
                str(diary),
                json.dumps(options),
            ]
            return subprocess.Popen(command, cwd=ROOT, env=os.environ | {"POLITICS_INTERFACES": host.address})

        def written(letter: str) -> list[tuple[int, int]]:
            lines = (line[1:].split() for line in diary.read_text().split("\n")[:-1] if line[0] == letter)
            return [(int(number), int(pid)) for number, pid in lines]

        workers = {start(host).pid: host.name for host in hosts}
        until(lambda: {pid for _, pid in written("+")} == workers.keys(), "all to work")
        feeder = workers[until(lambda: written("="), "a result")[-1][1]]
        partitioned = next(name for name in workers.values() if name != feeder)
        wires = [network.wire(feeder, partitioned), network.wire(partitioned, feeder)]
        for wire in wires:
            wire.cut = True
        cut = len(written("+"))
        until(lambda: len(written("+")) > cut + 80, "the other workers to continue")
        for wire in wires:
            wire.cut = False
        until(lambda: len(written("!")) == len(workers), "all to see the end")
        done, reduced = (Counter(number for number, _ in written(letter)) for letter in "+=")
        feeders = len({pid for _, pid in written("=")})  # an overloaded host may cause a failover
    twice = sum(done.values()) - len(done)
    again = sum(reduced.values()) - len(reduced)
    print(json.dumps({"done": len(done), "reduced": len(reduced), "twice": twice, "again": again, "feeders": feeders}))


if __name__ == "__main__":
    main()
