"""A service starts at the address of another service's provider, which is still announced."""

import contextlib
import sys

import pytest

from discovery import Registry
from discovery.errors import ServiceNotFound
from discovery.remote import Access
from tests.support.processes import running, suspend
from tests.support.waiting import DEADLINE, until

REUSED, OTHER = "http://192.0.2.1:8000", "http://192.0.2.2:8000"
ORDERS = """
import sys
from discovery import Registry
registry = Registry("shop", store=sys.argv[1], heartbeat=60)
registry.register("Orders", url=sys.argv[2], shared=True)
registry.serve_forever()
"""


@pytest.fixture
def store(tmp_path):
    return f"sqlite:///{tmp_path}/board.db"


@pytest.fixture
def make(store):
    with contextlib.ExitStack() as stack:
        yield lambda **options: stack.enter_context(Registry("shop", store=store, **options))


def orders(client):
    return {client.find("Orders", timeout=0) for _ in range(6)}


@pytest.mark.parametrize("client_starts", ["before", "after"])
@pytest.mark.parametrize("fault", ["killed", "vanished"])
def test_dead_provider_gets_no_lookup_once_its_successor_is_known(fault, client_starts, store, make):
    make().register("Orders", url=OTHER, shared=True)
    client = make()
    with running(sys.executable, "-c", ORDERS, store, f"{REUSED}/orders") as dead:
        until(lambda: len(client.providers("Orders")) == 2)
        if fault == "killed":
            dead.kill()
        else:
            suspend(dead.popen)
        make().register("Users", url=REUSED)
        if client_starts == "after":
            client = make()
            until(lambda: OTHER in [service.url for service in client.services()])
        client.find("Users", timeout=DEADLINE)
        assert orders(client) == {OTHER}
        until(lambda: len(client.providers("Orders")) == 1)


def test_only_provider_is_not_used_either(store, make):
    client = make()
    with running(sys.executable, "-c", ORDERS, store, REUSED):
        client.find("Orders", timeout=DEADLINE)
    client.register("Users", url=REUSED)
    with pytest.raises(ServiceNotFound):
        orders(client)


@pytest.mark.parametrize("rules", [("allow all", "allow all"), ("deny all", "deny all"), ("deny all", "allow all")])
def test_live_sidecars_of_one_server_both_stay_even_if_they_cannot_be_probed(rules, make):
    client = make()
    for name, rule in zip(("Orders", "Users"), rules, strict=True):
        make(access=Access(rule), heartbeat=0.5).register(name, url=REUSED)
    reuse = client._finder._reuse
    until(lambda: len(client.services()) == 2 and not reuse.doubted and not reuse._probes)
    assert (client.find("Orders", timeout=DEADLINE), client.find("Users", timeout=DEADLINE)) == (REUSED, REUSED)
