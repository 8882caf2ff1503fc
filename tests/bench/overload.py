"""Goodput under a lasting overload: the calls that return in time, as a share of the providers' capacity."""

import contextlib
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from discovery import Registry
from discovery.errors import ConnectionLost
from tests.bench import sized
from tests.bench.rings import HOST, _child
from tests.support.servers.memcached import Memcached
from tests.support.waiting import until

LOADS = [1.1, 1.5, 3.0]
MAX_CALLS = 2
METHOD_SECONDS = 0.2
TIMEOUT_SECONDS = 1.5
WARM_UP_SECONDS = sized(20, 0)
"""At 110%, an unbounded queue takes about 15 s to outgrow the timeout."""
MEASURED_SECONDS = sized(15, 0.5)

URL = "distributed://bench/Work"
PROVIDER = f"""
import ast, logging, sys, time
from discovery import Registry
logging.getLogger("discovery").setLevel(logging.ERROR)  # or it warns of the overload
registry = Registry("bench", store=sys.argv[1], interfaces=["{HOST}"])
limits = dict(max_calls={MAX_CALLS}, max_waiting=ast.literal_eval(sys.argv[2]))
print(registry.register("Work", lambda: time.sleep({METHOD_SECONDS}), shared=True, **limits), flush=True)
registry.serve_forever()
"""


class Scenario(NamedTuple):
    name: str
    providers: int
    max_waiting: int | None
    aim: str


SCENARIOS = [
    Scenario("one provider, max_waiting=8", providers=1, max_waiting=8, aim=">= 0.9"),
    Scenario("two providers, max_waiting=8", providers=2, max_waiting=8, aim=">= 0.9"),
    Scenario("two providers, only max_calls", providers=2, max_waiting=None, aim=""),
]


def rows() -> Iterator[tuple[str, str, str, str]]:
    scenarios = sized(SCENARIOS, SCENARIOS[:1])
    for load in sized(LOADS, LOADS[-1:]):
        with contextlib.ExitStack() as stack:
            clients = [_start(scenario, stack) for scenario in scenarios]
            with ThreadPoolExecutor(len(scenarios)) as pool:  # the method only sleeps, so they do not compete
                goodputs = list(pool.map(partial(_goodput, load), scenarios, clients))
        for scenario, goodput in zip(scenarios, goodputs, strict=True):
            what = f"goodput at {load:.0%} of capacity, {scenario.name}"
            yield what, f"{goodput:.1f} calls/s", f"{goodput / _capacity(scenario):.2f}", scenario.aim


def _capacity(scenario: Scenario) -> float:
    """Return how many calls per second the providers can serve."""
    return scenario.providers * MAX_CALLS / METHOD_SECONDS


def _start(scenario: Scenario, stack: contextlib.ExitStack) -> Registry:
    """Start a store and the providers, and return a client that knows them all."""
    store = stack.enter_context(Memcached()).url
    for _ in range(scenario.providers):
        stack.enter_context(_child(sys.executable, "-c", PROVIDER, store, repr(scenario.max_waiting)))
    client = stack.enter_context(Registry(store=store, interfaces=[HOST], timeout=TIMEOUT_SECONDS))
    until(lambda: len(client.providers()) == scenario.providers)
    return client


def _goodput(load: float, scenario: Scenario, client: Registry) -> float:
    """Start calls at a fixed rate, and return how many succeed per second after the warm-up."""
    rate = load * _capacity(scenario)
    seconds = WARM_UP_SECONDS + MEASURED_SECONDS
    started = time.monotonic()
    returned_at = []

    def call() -> None:
        with contextlib.suppress(ConnectionLost):
            client.lookup(URL)()
            returned_at.append(time.monotonic() - started)

    calls = []
    with ThreadPoolExecutor(500) as pool:  # more threads than calls can wait, or the pool would limit the load
        for number in range(round(rate * seconds)):
            time.sleep(max(0, started + number / rate - time.monotonic()))
            calls.append(pool.submit(call))
    for finished in calls:
        finished.result()  # raises any other error
    return sum(WARM_UP_SECONDS <= at < seconds for at in returned_at) / MEASURED_SECONDS
