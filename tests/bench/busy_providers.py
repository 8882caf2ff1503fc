"""Failed calls to providers that have more callers than they can serve, beside Pyro5."""

import contextlib
import importlib.util
import inspect
import itertools
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from discovery import Registry
from discovery.errors import DiscoveryError
from tests.bench import sized
from tests.bench.rings import HOST, _child
from tests.support.servers.memcached import Memcached

URL = "distributed://bench/Work"
WORK = """
import sys, time
from concurrent.futures import ThreadPoolExecutor
device = ThreadPoolExecutor(1)
class Work:
    def compute(self):
        end = time.thread_time() + 0.05
        while time.thread_time() < end:
            sum(i * i for i in range(500))
    def use_device(self):
        device.submit(time.sleep, 0.1).result()
"""
PROVIDER = f"""{WORK}
import ast
from discovery import Registry
registry = Registry("bench", store=sys.argv[1], interfaces=["{HOST}"])
print(registry.register("Work", Work(), shared=True, **ast.literal_eval(sys.argv[2])), flush=True)
registry.serve_forever()
"""
PYRO = f"""{WORK}
from Pyro5.api import Daemon, config, expose
config.THREADPOOL_SIZE = 500  # by default, it refuses clients beyond 80
daemon = Daemon(host="{HOST}")
print(daemon.register(expose(Work)()), flush=True)
daemon.requestLoop()
"""

Caller = Callable[[str], bool]
"""Calls the method of this name, and returns whether that failed."""


@dataclass
class Scenario:
    """`load` uses one caller for each client, and returns whether each counted call failed."""

    name: str
    load: Callable[[list[Caller]], list[bool]]
    providers: int = 1
    clients: int = 1
    max_calls: int | None = None
    timeout: float | None = None


def rows() -> Iterator[tuple[str, str, str, str]]:
    for scenario in [
        Scenario("32 threads", partial(_burst, threads=32, calls=12)),
        Scenario("96 threads", partial(_burst, threads=96, calls=4)),
        Scenario("96 threads, two providers", partial(_burst, threads=96, calls=8), providers=2),
        Scenario("20 clients, max_calls=2", partial(_burst, threads=1, calls=12), clients=sized(20, 2), max_calls=2),
        Scenario("after a spike, max_calls=2", _spike, max_calls=2, timeout=2),
    ]:
        what = f"failed calls, {scenario.name}"
        yield what, *_measure(scenario, _our_callers), "<= 0"
        if importlib.util.find_spec("Pyro5"):
            yield "  the same load on Pyro5", *_measure(scenario, _pyro_callers), ""
        else:
            yield "  the same load on Pyro5", "missing: Pyro5 is not installed", "", ""


def _measure(scenario: Scenario, start: Callable[[Scenario, contextlib.ExitStack], list[Caller]]) -> tuple[str, str]:
    with contextlib.ExitStack() as stack:
        failed = scenario.load(start(scenario, stack))
    return f"{sum(failed)} of {len(failed)}", f"{sum(failed) / len(failed):.3f}"


def _burst(callers: list[Caller], *, threads: int, calls: int) -> list[bool]:
    """Start `threads` threads in each client together. Each makes `calls` calls that need 50 ms of CPU."""

    def work(call: Caller) -> list[bool]:
        return [call("compute") for _ in range(sized(calls, 1))]

    by_thread = callers * sized(threads, 1)
    with ThreadPoolExecutor(len(by_thread)) as pool:
        return list(itertools.chain.from_iterable(pool.map(work, by_thread)))


def _spike(callers: list[Caller]) -> list[bool]:
    """Call a device at half its capacity, and for 3 s at six times its capacity. Count from 2 s after that."""
    with ThreadPoolExecutor(200) as pool:
        for count, per_second in [(15, 5), (180, 60), (10, 5), (40, 5)]:
            started = time.monotonic()
            phase = []
            for sent in range(1, sized(count, 1) + 1):
                phase.append(pool.submit(callers[0], "use_device"))
                time.sleep(max(0, started + sent / per_second - time.monotonic()))
        return [call.result() for call in phase]


def _our_callers(scenario: Scenario, stack: contextlib.ExitStack) -> list[Caller]:
    store = stack.enter_context(Memcached()).url
    options = {}
    if "max_calls" in inspect.signature(Registry.register).parameters:  # so that earlier releases can be measured
        options["max_calls"] = scenario.max_calls
    for _ in range(scenario.providers):
        stack.enter_context(_child(sys.executable, "-c", PROVIDER, store, repr(options)))

    def call(registry: Registry, method: str) -> bool:
        try:
            getattr(registry.lookup(URL), method)()
        except DiscoveryError:
            return True
        return False

    callers: list[Caller] = []
    for _ in range(scenario.clients):
        registry = stack.enter_context(Registry(store=store, interfaces=[HOST], timeout=scenario.timeout))
        registry.lookup(URL, timeout=20)
        callers.append(partial(call, registry))
    return callers


def _pyro_callers(scenario: Scenario, stack: contextlib.ExitStack) -> list[Caller]:
    from Pyro5.api import Proxy
    from Pyro5.errors import CommunicationError

    uris = [stack.enter_context(_child(sys.executable, "-c", PYRO)) for _ in range(scenario.providers)]
    rotation = itertools.cycle(uris)
    local = threading.local()  # a Pyro5 proxy belongs to one thread

    def call(method: str) -> bool:
        if not hasattr(local, "proxy"):
            local.proxy = Proxy(next(rotation))
            local.proxy._pyroTimeout = scenario.timeout
        try:
            getattr(local.proxy, method)()
        except CommunicationError:
            return True
        return False

    return [call] * scenario.clients
