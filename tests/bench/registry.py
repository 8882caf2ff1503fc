"""Registry latency: lookups, registration, remote calls, loans, and hundreds of services."""

import contextlib
import json
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator

from discovery import Registry
from tests.bench import sized
from tests.bench.rings import ECHO, HOST, _alternately, _child, _pyro, _raw_trip, _shown

ROUNDS = sized(15, 1)
MANY, LISTINGS = sized((500, 5), (3, 1))
"""The number of services in one process, and of times they are listed."""
DEVICES, DEVICE_ROUNDS = sized((100, 5), (1, 1))
"""One service is measured with that many devices, and with ten times as many."""
PROVIDER = f"""
import threading
from discovery import Registry
class Echo:
    def echo(self, value): return value
print(Registry("bench", interfaces=["{HOST}"]).register("Echo", Echo(), shared=True), flush=True)
threading.Event().wait()
"""
MANY_SERVICES = f"""
import threading, time
from discovery import Registry
begun = time.perf_counter()
registry = Registry("bench", interfaces=["{HOST}"])
for number in range({MANY}):
    registry.register(f"Service{{number}}", dict)
print(time.perf_counter() - begun, flush=True)
threading.Event().wait()
"""
MANY_DEVICES = f"""
import sys, time
from discovery import Registry
registry = Registry("devices", interfaces=["{HOST}"], heartbeat=60)  # so that a longer run sends no more heartbeats
begun = time.process_time()
for number in range(int(sys.argv[1])):
    registry.register("Camera", url=f"http://camera.example.com:{{8000 + number}}", device=f"camera-{{number}}")
time.sleep(1)  # zeroconf sends each announcement twice more
registered = time.process_time()
registry.close()
print(registered - begun, time.process_time() - registered)
"""


def rows() -> Iterator[tuple[str, str, str, str]]:
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(_child(sys.executable, "-c", PROVIDER))
        cold = statistics.median(_cold(url) for _ in range(ROUNDS))
        registry = stack.enter_context(Registry(interfaces=[HOST]))
        echo = registry.lookup(url)
        pyro = _pyro(stack)
        raw, call, alone, warm, found, loan = _alternately(
            stack.enter_context(_raw_trip(stack.enter_context(_child(sys.executable, "-c", ECHO)))),
            lambda n: echo.echo(("job", n, "text")),
            lambda n: pyro and pyro.echo(("job", n, "text")),
            lambda n: registry.lookup(url),
            lambda n: registry.find("Echo"),
            _borrowing(registry, url),
        )
        seen = sorted(_visible(registry) for _ in range(ROUNDS))
    yield "warm lookup", _shown(warm), "", ""
    yield "warm find by name", _shown(found), f"{found / warm:.2f} of a lookup", ""
    yield "cold lookup, registry included", f"{cold * 1e3:.0f} ms", "", ""
    found_after = f"{seen[ROUNDS // 2] * 1e3:.1f} ms, worst {seen[-1] * 1e3:.1f} ms"
    yield "registration visible in another registry", found_after, "", ""
    yield "registry: call by reference / raw TCP round trip", _shown(call), f"{call / raw:.2f}", ""
    if pyro:
        both = f"{_shown(call)} / {_shown(alone)}"
        yield "registry: call by reference / Pyro5 alone", both, f"{call / alone:.2f}", "<= 1.15"
    else:
        yield "registry: call by reference / Pyro5 alone", "missing: Pyro5 is not installed", "", "<= 1.15"
    yield "borrow and return", _shown(loan), f"{loan / raw:.0f} raw", ""
    taken, listed = _many()
    yield f"{MANY} services registered", f"{taken:.2f} s", "", ""
    yield f"fewest listed by `politics services` / {MANY}", str(listed), f"{listed / MANY:.3f}", ">= 1"
    yield from device_rows()


def device_rows() -> Iterator[tuple[str, str, str, str]]:
    """Compare the CPU time for a few devices of one service and for many, in processes that take turns."""
    rounds = [(_device_costs(DEVICES), _device_costs(10 * DEVICES)) for _ in range(DEVICE_ROUNDS)]
    for step in ("registering", "closing"):
        few = statistics.median(costs[step] for costs, _ in rounds)
        many = statistics.median(costs[step] for _, costs in rounds)
        what = f"CPU of {step} {10 * DEVICES:,} devices over mDNS / {DEVICES}"
        yield what, f"{many:.2f} / {few:.2f} s", f"{many / few:.1f}", "<= 11"


def _device_costs(count: int) -> dict[str, float]:
    """Return the CPU seconds that a new process needs to register `count` devices, and to close its registry."""
    registering, closing = subprocess.check_output([sys.executable, "-c", MANY_DEVICES, str(count)]).split()
    return {"registering": float(registering), "closing": float(closing)}


def _cold(url: str) -> float:
    started = time.perf_counter()
    with Registry(interfaces=[HOST]) as registry:
        registry.lookup(url, timeout=5)
        return time.perf_counter() - started


def _visible(registry: Registry) -> float:
    """Return the seconds from calling `register` until a registry with a separate socket sees the service."""
    with Registry(f"seen{time.monotonic_ns()}", interfaces=[HOST]) as other:
        threading.Event().wait(0.5)  # exclude the initial listening period
        watch = registry.watch((other.app, None, None, None))
        started = time.perf_counter()
        other.register("Seen", url="http://www.example.com/", shared=True)
        watch.get(5)
        return time.perf_counter() - started


def _many() -> tuple[float, int]:
    """Return the seconds to register many services, and the fewest that `politics services` lists."""
    command = [sys.executable, "-m", "politics", "services", "--json", "--interface", HOST]
    with _child(sys.executable, "-c", MANY_SERVICES) as taken:
        lists = [json.loads(subprocess.check_output(command)) for _ in range(LISTINGS)]
    return float(taken), min(
        sum(service["url"].startswith("distributed://bench/") for service in listed) for listed in lists
    )


def _borrowing(registry: Registry, url: str) -> Callable[[int], None]:
    def borrow(n: int) -> None:
        with registry.borrow(url, timeout=5):
            pass

    return borrow
