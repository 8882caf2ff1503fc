"""Providers that say nothing any more without being dead: whoever waits for one is woken, or has set a time."""

import json
import secrets
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from discovery import Registry, RingServer
from discovery.errors import BadTime, CallTimeout, ConnectionLost, ServiceNotFound
from discovery.remote import within
from tests.support.processes import Process, python, suspend
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, SOON, until

LOOPBACK = ["127.0.0.1"]
BEAT = 0.5
PROVIDER = """
import json, sys, threading
from discovery import Registry
class User:
    def hello(self):
        return "hello"
    def nap(self, seconds=None):
        print("napping", flush=True)
        threading.Event().wait(seconds)
        return "slept"
    def leave(self):
        registry.unregister("User")
registry = Registry(sys.argv[1], interfaces=["127.0.0.1"], heartbeat=float(sys.argv[3]), **json.loads(sys.argv[2]))
print(registry.register("User", User(), shared=True), flush=True)
registry.serve_forever()
"""


@pytest.fixture(params=["multicast", "ring", "store"])
def way(request: pytest.FixtureRequest, memcached: Memcached) -> Iterator[dict[str, Any]]:
    """The option that names each transport."""
    if request.param == "ring":
        with RingServer(port=0, host="127.0.0.1", announce=False) as server:
            yield {"ring": f"127.0.0.1:{server.port}"}
    else:
        yield {"store": memcached.url} if request.param == "store" else {}


@pytest.fixture
def provider(way: dict[str, Any]) -> Iterator[Process]:
    with python(PROVIDER, f"app{secrets.token_hex(6)}", json.dumps(way), str(BEAT)) as process:
        yield process
        process.popen.send_signal(signal.SIGCONT)


@pytest.fixture
def registry(way: dict[str, Any]) -> Iterator[Registry]:
    with Registry(interfaces=LOOPBACK, **way, heartbeat=BEAT) as registry:
        yield registry


def forgotten(registry: Registry, url: str) -> bool:
    """Whether nobody of that app is known; others on this network may have a `User` as well."""
    return not registry.services((url.split("/")[2], None, None, None))


def test_who_waits_for_a_stopped_provider_is_woken(registry: Registry, provider: Process) -> None:
    """A call that is under way ends with an error that says it may have been executed; so does a wait for a loan."""
    url = provider.line("distributed://")
    registry.lookup(url, timeout=DEADLINE)
    with registry.borrow(url, ttl=600), ThreadPoolExecutor() as threads:
        waiting = threads.submit(registry.borrow(url, timeout=None).__enter__)
        until(lambda: len(registry._finder._waiting) == 1)
        suspend(provider.popen)
        with pytest.raises((ConnectionLost, ServiceNotFound)):
            waiting.result(DEADLINE)
        until(lambda: forgotten(registry, url))  # whoever forgets it later would end the next call
        provider.popen.send_signal(signal.SIGCONT)
    user = registry.lookup(url, timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        napping = threads.submit(user.nap)
        provider.line("napping")
        suspend(provider.popen)
        with pytest.raises(ConnectionLost, match="nap may have been executed") as caught:
            napping.result(DEADLINE)
    assert caught.value.maybe_executed


def test_a_stopped_provider_is_not_called_on_an_old_connection(registry: Registry, provider: Process) -> None:
    """Once it is forgotten, a call through an old proxy fails, and was certainly not executed."""
    url = provider.line("distributed://")
    user = registry.lookup(url, timeout=DEADLINE)
    assert user.hello() == "hello"
    suspend(provider.popen)
    until(lambda: forgotten(registry, url) and not registry._client._pool._idle)
    with pytest.raises(ConnectionLost) as caught:
        user.hello()
    assert not caught.value.maybe_executed


def test_a_provider_that_withdraws_finishes_its_work(registry: Registry, provider: Process) -> None:
    """Its service is not found any more, but it answers, so a call that is under way goes on."""
    registry._finder.patience = SOON  # a busy machine may hold up the provider's answer
    url = provider.line("distributed://")
    user = registry.lookup(url, timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        napping = threads.submit(user.nap, 1.5)
        provider.line("napping")
        user.leave()
        until(lambda: forgotten(registry, url))
        assert napping.result(DEADLINE) == "slept"


def test_a_provider_that_stops_after_it_has_withdrawn_is_noticed(registry: Registry, provider: Process) -> None:
    """It is asked again for as long as somebody waits for it, since nobody hears it any more."""
    url = provider.line("distributed://")
    user = registry.lookup(url, timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        napping = threads.submit(user.nap)
        provider.line("napping")
        user.leave()
        until(lambda: forgotten(registry, url))
        suspend(provider.popen)
        with pytest.raises(ConnectionLost, match="nap may have been executed"):
            napping.result(DEADLINE)


def test_a_call_may_have_a_time(way: dict[str, Any], provider: Process) -> None:
    """For all calls of a registry, or for those through one proxy; the error says that it may be executed."""
    url = provider.line("distributed://")
    with Registry(interfaces=LOOPBACK, **way, timeout=0.2) as hasty:
        user = hasty.lookup(url, timeout=DEADLINE)
        assert within(user, DEADLINE).hello() == "hello"  # and there is a connection
        with pytest.raises(CallTimeout, match=r"in 0\.2 s") as caught:
            user.nap()
        assert caught.value.maybe_executed
    with Registry(interfaces=LOOPBACK, **way) as patient:
        user = patient.lookup(url, timeout=DEADLINE)
        assert user.hello() == "hello"
        with pytest.raises(CallTimeout, match=r"in 0\.3 s"):
            within(user, 0.3).nap()
        assert within(user, DEADLINE) == user
        assert patient.lookup(url, timeout=DEADLINE).hello() == "hello", "only the proxy is in a hurry"


def test_a_provider_that_is_stopped_is_forgotten_after_a_call_that_took_too_long(
    way: dict[str, Any], provider: Process
) -> None:
    """Long before its announcements would have expired: the call that was too late has it asked."""
    url = provider.line("distributed://")
    with Registry(interfaces=LOOPBACK, **way, timeout=0.2) as hasty:
        user = hasty.lookup(url, timeout=DEADLINE)
        suspend(provider.popen)
        with pytest.raises(ConnectionLost):
            user.hello()
        until(lambda: forgotten(hasty, url))


@pytest.mark.parametrize("seconds", [0, -1, float("nan")])
def test_a_time_is_more_than_nothing(seconds: float) -> None:
    """A call takes some time."""
    with pytest.raises(BadTime, match="more than 0 seconds"):
        Registry(timeout=seconds)
    with Registry(interfaces=LOOPBACK) as registry:
        registry.register("Thing", object(), shared=True)
        with pytest.raises(BadTime, match="more than 0 seconds"):
            within(registry.find("Thing"), seconds)
