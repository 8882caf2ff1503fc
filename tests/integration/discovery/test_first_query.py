"""A new client repeats its mDNS query while it waits, in case a reply was lost."""

import contextlib
import math
import secrets
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery import Registry
from discovery.beacon import engine
from discovery.errors import ServiceNotFound
from politics.peers.listener import MdnsListener
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]
MISSING = f"distributed://app{secrets.token_hex(6)}/Missing"


@pytest.fixture
def queries_of(monkeypatch):
    """A function that returns how many queries a beacon has sent."""
    counts = Counter()
    query_all = engine.Engine.query_all

    def count_and_query(self):
        counts[self] += 1
        query_all(self)

    monkeypatch.setattr(engine.Engine, "query_all", count_and_query)
    # Other tests announce on this network too, and kill their processes.
    monkeypatch.setattr(engine, "LARGE_NETWORK_ANNOUNCEMENTS", math.inf)
    monkeypatch.setattr(engine.SightingCache, "has_missed_heartbeats", lambda self: False)
    return lambda beacon: counts[beacon._engine]


def look_up(registry):
    registry.lookup(MISSING, timeout=DEADLINE)


def borrow(registry):
    with registry.borrow(MISSING, timeout=DEADLINE):
        pass


@pytest.mark.parametrize("use", [look_up, borrow, Registry.services, Registry.providers, Registry.watch])
def test_waiting_registry_queries_again(queries_of, use):
    with ThreadPoolExecutor() as threads, Registry(interfaces=LOOPBACK) as registry:
        threads.submit(use, registry)
        until(lambda: queries_of(registry._transport._beacon) > 1, "another query")


def test_registry_that_waits_for_nothing_queries_once(queries_of):
    with Registry(interfaces=LOOPBACK) as idle:
        with pytest.raises(ServiceNotFound):
            idle.lookup(MISSING, timeout=0)
        with Registry(interfaces=LOOPBACK) as later:
            later.services()
            until(lambda: queries_of(later._transport._beacon) > 3, "the queries of a later registry")
        assert queries_of(idle._transport._beacon) == 1


def test_listener_of_status_queries_again(queries_of):
    with contextlib.closing(MdnsListener()) as listener:
        until(lambda: queries_of(listener._beacon) > 1, "another query")
