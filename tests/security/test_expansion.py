"""A small value with shared parts is refused before it is expanded, under a cap on memory and CPU time."""

import sys

import pytest

from tests.support.processes import ROOT, run

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it needs RLIMIT_AS and /proc")

PROGRAM = """
import resource, sys
from dataclasses import dataclass
from discovery import Server, connect
from discovery.errors import CannotTravel, RemoteError
from politics import feed, items
from politics.jobs import BadJob, Jobs

@dataclass
class Node:
    needs: "list[Node]"

def layers(make):
    layer = []
    for _ in range(30):
        layer = [make(layer), make(layer)]
    return layer

VALUES = {
    "graph": lambda: layers(lambda layer: {"needs": layer}),
    "strings": lambda: ["x" * 10**6] * 3000,
    "bytes": lambda: [b"x" * 10**6] * 3000,
    "numbers": lambda: [[10**4000] * 1000] * 1000,
    "records": lambda: [Node([Node([])] * 20 + ["x" * 10**5])] * 30_000,
}

class Planner:
    def take(self, value): pass
    def give(self, name): return VALUES[name]()
    def fail(self, name): raise ValueError(VALUES[name]())

def plan(graph: Node): pass

def fed(name, source, result=None):
    with feed(name, source, store="memory://", progress=False) as batch:
        work = items(batch)
        for _ in work:
            work.done(result)

jobs = Jobs("sqlite:///" + sys.argv[2])
task, queue = jobs.task(plan), jobs.queue("plain")

def complete(value):
    queue.put(1)
    queue.claim(0).complete(value)

with Server("127.0.0.1") as server:
    planner = connect(server.serve(Planner()))
    uses = {
        "remote": [
            (CannotTravel, lambda name: planner.take(VALUES[name]())),
            (CannotTravel, planner.give),
            (RemoteError, planner.fail),
        ],
        "job": [
            (BadJob, lambda name: task.later(VALUES[name]())),
            (BadJob, lambda name: queue.put_many([VALUES[name]()])),
            (BadJob, lambda name: complete(VALUES[name]())),
        ],
        "feed": [
            (CannotTravel, lambda name: fed(name, [VALUES[name]()])),
            (CannotTravel, lambda name: fed(name + " result", [1], VALUES[name]())),
        ],
    }
    planner.take(1), task.later(1), fed("warm", [1])
    in_use = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (in_use + 300_000_000,) * 2)
    resource.setrlimit(resource.RLIMIT_CPU, (30, 30))
    for name in VALUES:
        for expected, use in uses[sys.argv[1]]:
            try:
                use(name)
            except expected as error:
                assert "Memory" not in repr(error) + repr(error.__cause__), error
                assert len(str(error)) < 2000
            else:
                sys.exit(name + " was accepted")
print("refused")
"""


@pytest.mark.parametrize("path", ["remote", "job", "feed"])
def test_value_with_shared_parts_is_refused(path, tmp_path):
    arguments = (path, tmp_path / "jobs.db")
    assert run(sys.executable, "-c", PROGRAM, *arguments, cwd=ROOT, env={"MALLOC_ARENA_MAX": "1"}).strip() == "refused"
