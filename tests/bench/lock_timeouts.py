"""How a site under gunicorn answers after a lock's holder has crashed.

The site has one worker, and keeps its lock on memcached. Requests arrive at a fixed rate, whether or not the earlier
ones have been answered. They begin one lease after the crash, when the wall clock no longer suggests a live holder.
"""

import contextlib
import http.client
import json
import math
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.bench import sized
from tests.bench.election import Row
from tests.support.processes import ROOT, free_port, python, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE

SITE = Path(__file__).with_name("_locking_site.py")
TTL_SECONDS = sized(10, 1)
TIMEOUT_SECONDS = TTL_SECONDS / 10
LOAD_SECONDS = sized(2 * TTL_SECONDS, 0.25)
REQUESTS_PER_SECOND = 16
PATHS = ("/order", "/", "/", "/")
"""The requests cycle through these. Only `/order` takes the lock."""
THREADS = 8
"""Twice as many as the requests for the lock need, if each ends at its timeout."""
PAGE_AIM_SECONDS = 0.1

WITH_THREADS = ("locking_site:wsgi", "--threads", THREADS)
WITH_ASYNCIO = ("locking_site:asgi", "--worker-class", "uvicorn_worker.UvicornWorker")
HOLDER = """
import sys, time
from election import Lock
Lock(sys.argv[1], store=sys.argv[2], ttl=float(sys.argv[3])).acquire()
print("holding")
time.sleep(3600)
"""


class Response(NamedTuple):
    """The outcome of one request. Its times are seconds since the first request was due."""

    path: str
    due_at: float
    answered_at: float
    succeeded: bool


def get(port: int, path: str) -> bool:
    """Send a request on a new connection, and return whether it succeeded."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status == http.HTTPStatus.OK


@contextlib.contextmanager
def site(worker: tuple[object, ...], lock_options: dict[str, object]) -> Iterator[int]:
    """Run gunicorn, and yield its port."""
    port = free_port()
    environment = {
        "PYTHONPATH": str(ROOT),
        "LOCK_OPTIONS": json.dumps(lock_options),
        "LOCK_TIMEOUT": str(TIMEOUT_SECONDS),
    }
    # gunicorn imports from its directory first, where the benchmark `election.py` must not hide that package.
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(SITE, Path(folder, "locking_site.py"))
        options = ("--bind", f"127.0.0.1:{port}", "--chdir", folder, "--no-control-socket")
        with running(sys.executable, "-P", "-m", "gunicorn", *worker, *options, env=environment) as gunicorn:
            try:
                gunicorn.line("Booting worker")
                assert get(port, "/")
                yield port
            finally:
                gunicorn.stop()


def send_requests(port: int) -> list[Response]:
    """Send requests at a fixed rate, each from a thread of its own if need be."""
    count = round(LOAD_SECONDS * REQUESTS_PER_SECOND)
    started = time.monotonic()

    def request(path: str, due_at: float) -> Response:
        succeeded = get(port, path)
        return Response(path, due_at, time.monotonic() - started, succeeded)

    with ThreadPoolExecutor(count) as pool:
        futures = []
        for number in range(count):
            due_at = number / REQUESTS_PER_SECOND
            time.sleep(max(0.0, started + due_at - time.monotonic()))
            futures.append(pool.submit(request, PATHS[number % len(PATHS)], due_at))
        return [future.result() for future in futures]


def after_a_crash(store: str, worker: tuple[object, ...], **options: object) -> list[Response]:
    """Kill the holder of a lock, and return the responses of a site that needs that lock."""
    with python(HOLDER, "order", store, str(TTL_SECONDS)) as holder:
        holder.line("holding")
    crashed_at = time.monotonic()
    with site(worker, {"name": "order", "store": store, "ttl": TTL_SECONDS, **options}) as port:
        time.sleep(max(0.0, crashed_at + TTL_SECONDS - time.monotonic()))
        return send_requests(port)


def slowest(responses: list[Response], path: str) -> float:
    return max(response.answered_at - response.due_at for response in responses if response.path == path)


def first_order(responses: list[Response]) -> tuple[float, str]:
    """Return when a request first got the lock, and the figure to print."""
    orders = [response for response in responses if response.path == "/order"]
    seconds = min((order.answered_at for order in orders if order.succeeded), default=math.inf)
    if seconds == math.inf:
        return seconds, f"all {len(orders)} fail in {LOAD_SECONDS:g} s"
    return seconds, f"{seconds:.1f} s"


def rows() -> Iterator[Row]:
    with Memcached() as server:
        retries = after_a_crash(server.url, WITH_ASYNCIO)
        ordinary = after_a_crash(server.url, WITH_THREADS)
        strict = after_a_crash(server.url, WITH_THREADS, strict_timeout=True)

    for what, responses in [("under asyncio.timeout()", retries), ("with strict_timeout", strict)]:
        seconds, figure = first_order(responses)
        yield f"after a crash: first lock {what} / ttl", figure, f"{seconds / TTL_SECONDS:.2f}", "<= 1.1"

    for path, what, limit, aim in [
        ("/order", "slowest request with strict_timeout / its timeout", TIMEOUT_SECONDS, "<= 1.1"),
        ("/", f"slowest request that takes no lock / {PAGE_AIM_SECONDS} s", PAGE_AIM_SECONDS, "<= 1"),
    ]:
        seconds = slowest(strict, path)
        baseline = f"without the option: {slowest(ordinary, path):.1f} s"
        yield f"after a crash: {what}", f"{seconds:.2f} s ({baseline})", f"{seconds / limit:.2f}", aim
