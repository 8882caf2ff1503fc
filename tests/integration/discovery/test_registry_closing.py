"""`close(grace=...)`, and registries that are never closed."""

import asyncio
import contextvars
import math
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery import Registry
from discovery.errors import BadTime, ConnectionLost
from discovery.registry import shutdown
from discovery.registry.client import finder
from tests.support.processes import python
from tests.support.waiting import DEADLINE, until

PILING_UP = """
import sys
from discovery import Registry
store = f"sqlite:///{sys.argv[1]}/board.db"
closed = [Registry(store=store) for _ in range(25)]
for registry in closed:
    registry.start().close()
print("closed", file=sys.stderr)
kept = [Registry(store=store).start() for _ in range(25)]
print(kept[0].lookup(kept[0].register("Upper", str.upper))("usable"), file=sys.stderr)
"""
OUT_OF_FILES = """
import contextlib, os, resource
from discovery import Registry
from discovery.errors import MulticastUnavailable
Registry(interfaces=["127.0.0.1"]).start().close()  # imports everything
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
registry = Registry(interfaces=["127.0.0.1"])
files = []
with contextlib.suppress(OSError):
    while True:
        files.append(os.open(os.devnull, os.O_RDONLY))
while True:
    try:
        registry.start()
        break
    except MulticastUnavailable as error:
        print(error)
        os.close(files.pop())
"""


class Orders:
    def __init__(self):
        self.running = threading.Event()
        self.release = threading.Event()

    def place(self):
        self.running.set()
        self.release.wait(DEADLINE)
        return "placed"


@pytest.fixture
def provider():
    with Registry(f"app{secrets.token_hex(6)}", interfaces=["127.0.0.1"]) as registry:
        yield registry


@pytest.fixture
def caller():
    with Registry(interfaces=["127.0.0.1"]) as registry:
        yield registry


@pytest.fixture
def threads():
    with ThreadPoolExecutor() as threads:
        yield threads


@pytest.fixture
def orders(threads):
    orders = Orders()
    yield orders
    orders.release.set()


@pytest.fixture
def call(provider, caller, threads, orders):
    """A call that is running in the provider."""
    proxy = caller.lookup(provider.register("Orders", orders, shared=True), timeout=DEADLINE)
    call = threads.submit(proxy.place)
    assert orders.running.wait(DEADLINE)
    return call


def test_grace_withdraws_and_lets_a_call_finish(provider, caller, threads, orders, call):
    closing = threads.submit(provider.close, grace=DEADLINE)
    until(lambda: not caller.services((provider.app, None, None, None)))
    assert not closing.done()
    orders.release.set()
    assert call.result(DEADLINE) == "placed"
    closing.result(DEADLINE)


@pytest.mark.parametrize("grace", [None, 0, 0.1])
def test_call_that_outlasts_the_grace_is_disconnected(provider, call, grace):
    provider.close(grace=grace)
    assert isinstance(call.exception(DEADLINE), ConnectionLost)


def test_another_close_ends_the_wait(provider, caller, threads, call):
    closing = threads.submit(provider.close, grace=math.inf)
    until(lambda: not caller.services((provider.app, None, None, None)))
    provider.close()
    closing.result(DEADLINE / 2)
    assert isinstance(call.exception(DEADLINE), ConnectionLost)


def test_served_method_does_not_wait_for_itself(provider, caller):
    url = provider.register("Stop", lambda: provider.close(grace=math.inf), shared=True)
    assert caller.lookup(url, timeout=DEADLINE)() is None


def test_served_async_method_waits_only_for_other_calls(provider, caller, threads, orders, call):
    async def stop():
        await asyncio.to_thread(provider.close, grace=math.inf)
        return orders.release.is_set()

    stopping = threads.submit(caller.lookup(provider.register("Stop", stop, shared=True), timeout=DEADLINE))
    try:
        until(lambda: not caller.services((provider.app, None, None, None)))
        orders.release.set()
        assert call.result(DEADLINE) == "placed"
        assert stopping.result(DEADLINE) is True
    finally:
        provider.close()


@pytest.mark.parametrize("grace", [None, 0])
def test_serve_forever_waits_for_the_method_that_closed_it(provider, caller, threads, orders, monkeypatch, grace):
    def stop():
        provider.close(grace=grace)
        return orders.place()

    monkeypatch.setattr(shutdown, "CLOSING_CALL_SECONDS", math.inf)
    serving = threads.submit(provider.serve_forever)
    until(lambda: provider._signals)
    stopping = threads.submit(caller.lookup(provider.register("Stop", stop, shared=True), timeout=DEADLINE))
    assert orders.running.wait(DEADLINE)
    provider.close()  # a second `close` spares that caller too
    with pytest.raises(TimeoutError):
        serving.result(0.2)
    orders.release.set()
    assert stopping.result(DEADLINE) == "placed"
    serving.result(DEADLINE)


def test_serve_forever_returns_although_the_method_that_closed_it_goes_on(provider, caller, threads):
    def stop():
        provider.close()
        serving.result(DEADLINE)
        return "stopped"

    serving = threads.submit(provider.serve_forever)
    until(lambda: provider._signals)
    assert caller.lookup(provider.register("Stop", stop, shared=True), timeout=DEADLINE)() == "stopped"


def test_idle_caller_waits_for_the_method_that_closed_its_registry(tmp_path, monkeypatch):
    probe_results = []
    responds = finder.responds

    def probe(*args):
        probe_results.append(responds(*args))
        return probe_results[-1]

    def stop():
        provider.close()
        until(lambda: probe_results.count(False) >= 2, "the caller to outlast a failed probe")
        return "stopped"

    monkeypatch.setattr(finder, "responds", probe)
    monkeypatch.setattr(finder, "CLOSING_CALL_SECONDS", DEADLINE)
    store = f"sqlite:///{tmp_path}/board.db"
    with Registry("shop", store=store, heartbeat=1) as provider, Registry(store=store, heartbeat=1) as caller:
        proxy = caller.lookup(provider.register("Stop", stop, shared=True), timeout=DEADLINE)
        monkeypatch.setattr(caller._client._pool, "silence", lambda server: math.inf)  # as after a long idle time
        assert proxy() == "stopped"


def test_task_that_outlives_its_call_counts_the_next_call_on_that_connection(provider, caller, threads, orders, caplog):
    task_contexts = []

    async def start_task():
        task_contexts.append(contextvars.copy_context())

    proxy = caller.lookup(provider.register("Orders", orders, shared=True), timeout=DEADLINE)
    caller.lookup(provider.register("Start", start_task, shared=True), timeout=DEADLINE)()
    call = threads.submit(proxy.place)
    assert orders.running.wait(DEADLINE)
    task_contexts[0].run(provider.close, grace=0)
    assert isinstance(call.exception(DEADLINE), ConnectionLost)
    assert "aborting" in caplog.text


def test_invalid_grace_leaves_the_registry_open(provider):
    url = provider.register("Upper", str.upper, shared=True)
    with pytest.raises(BadTime, match="grace"):
        provider.close(grace=-1)
    assert provider.lookup(url)("a") == "A"


def test_open_registries_cause_one_warning_and_stay_usable(tmp_path):
    with python(PILING_UP, str(tmp_path)) as process:
        status, output = process.result()
    before, _, after = output.partition("closed")
    assert (status, before, after.count("registries are open")) == (0, "", 1), output
    assert "USABLE" in after


def test_lack_of_file_descriptors_is_not_blamed_on_multicast():
    with python(OUT_OF_FILES) as process:
        status, output = process.result()
    assert status == 0, output
    assert "file descriptors" in output
    assert "multicast" not in output
