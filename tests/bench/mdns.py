"""Discovery over mDNS, against the previous release: latency, CPU and memory.

Set BENCH_MDNS_WORKERS (default `50,100`) and BENCH_MDNS_SECONDS (default 20) for a shorter run.
"""

import contextlib
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.bench import sized
from tests.hosts.network import INSIDE, Network, require
from tests.released import PREVIOUS, unpack
from tests.support.processes import ROOT

WORKER_COUNTS = [int(count) for count in os.environ.get("BENCH_MDNS_WORKERS", sized("50,100", "2")).split(",")]
SECONDS = float(os.environ.get("BENCH_MDNS_SECONDS", sized("20", "2")))
"""How long workers settle, and then how long their CPU time is measured."""
REGISTRATIONS = sized(20, 1)

PROVIDER = """
import sys, time
from discovery import Registry
with Registry("bench") as registry:
    for line in sys.stdin:
        started = time.monotonic()
        registry.register(line.strip(), url="http://www.example.com/")
        print(started)
"""
OBSERVER = """
import sys, time
from discovery import Beacon
with Beacon() as beacon:
    beacon.browse("service", lambda change, _: change == "added" and print(time.monotonic()))
    print("ready")
    sys.stdin.read()
"""
WORKERS = """
import logging, os, sys, time
import politics.peers.membership  # before forking
from politics import TokenWorker
logging.disable()  # each worker has its own store, and would warn about it
count, seconds = int(sys.argv[1]), float(sys.argv[2])
for _ in range(count - 1):
    if not os.fork():
        break
worker = TokenWorker(group="bench", store="memory://", iteration_length=3600)
worker.start(lambda term: None)
time.sleep(seconds)
started = time.process_time()
time.sleep(seconds)
cpu = (time.process_time() - started) / seconds
with open("/proc/self/statm") as statm:
    resident = int(statm.read().split()[1]) * os.sysconf("SC_PAGESIZE")
os.write(1, f"{cpu} {resident} {len(worker.peers())}\\n".encode())
sys.stdin.read()
os._exit(0)
"""


@contextlib.contextmanager
def python(tree, code, *arguments, within=()):
    """Run code against the packages in `tree`. It exits when its standard input closes."""
    command = [*within, sys.executable, "-uc", code, *map(str, arguments)]
    with subprocess.Popen(command, cwd=tree, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield process
        process.communicate()


def latency(tree, host):
    """Median seconds from `register()` until another host sees the service."""
    samples = []
    with python(tree, OBSERVER) as observer:
        observer.stdout.readline()
        with python(tree, PROVIDER, within=host.within) as provider:
            for number in range(REGISTRATIONS):
                print(f"Service{number}", file=provider.stdin, flush=True)
                started = float(provider.stdout.readline())
                samples.append(float(observer.stdout.readline()) - started)
                time.sleep(0.1)
    return statistics.median(samples)


def usage(tree, host, count):
    """CPU (in cores) and resident bytes, summed over `count` announcing workers."""
    with python(tree, WORKERS, count, SECONDS, within=host.within) as workers:
        cpu, resident, peers = zip(*(map(float, workers.stdout.readline().split()) for _ in range(count)), strict=True)
    assert statistics.median(peers) == count - 1, f"the workers did not discover each other: {peers}"
    return sum(cpu), sum(resident)


def main(*trees):
    """Print the measurements for each source tree as JSON. Runs in its own namespaces."""
    network = Network(random.Random(1))
    host = network.add("one")
    network.connect("one")  # a direct link: the simulated switch would add latency
    subprocess.run([*host.within, "ip", "link", "delete", "eth0"], check=True)
    results = {"latency": [latency(tree, host) for tree in trees]}
    results |= {count: [usage(tree, host, count) for tree in trees] for count in (1, *WORKER_COUNTS)}
    print(json.dumps(results))


def rows():
    """Yield the rows of the benchmark table."""
    require()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("POLITICS_")}
    with tempfile.TemporaryDirectory() as directory:
        baseline = unpack(PREVIOUS, Path(directory))
        # Compiling at import time would inflate the memory of whichever tree has no bytecode yet.
        packages = [tree / package for tree in (baseline, ROOT) for package in ("politics", "election", "discovery")]
        subprocess.run([sys.executable, "-m", "compileall", "-q", *packages], check=True)
        command = [*INSIDE, sys.executable, "-m", __name__, baseline, ROOT]
        results = json.loads(subprocess.check_output(command, cwd=ROOT, env=environment))
    old, new = (1000 * seconds for seconds in results["latency"])
    figure = f"{new:.1f} ms ({PREVIOUS}: {old:.1f})"
    yield "mDNS: registration visible on another host", figure, "", ""
    for count in WORKER_COUNTS:
        (old, _), (new, _) = results[str(count)]
        figure = f"{new:.1%} of a core ({PREVIOUS}: {old:.1%})"
        yield f"mDNS: CPU of {count} announcing workers, against {PREVIOUS}", figure, f"{new / old:.2f}", "<= 1.1"
    old, new = (resident / 1e6 for _, resident in results["1"])
    figure = f"{new:.1f} MB ({PREVIOUS}: {old:.1f})"
    yield f"mDNS: memory of a worker, against {PREVIOUS}", figure, f"{new / old:.2f}", "<= 1.1"


if __name__ == "__main__":
    main(*sys.argv[1:])
