"""On every store, `status`, `--check`, `--json`, `doctor` and the dashboard show what has really happened."""

import json

import pytest

from tests.hosts.network import inside
from tests.hosts.own_stores import STORES

SERVERS = [store for store in STORES if store != "sqlite"]
PERSISTENT_SERVERS = [store for store in SERVERS if store not in ("memcached", "sharded")]
TABLE = {
    "healthy": STORES,
    "different_urls": STORES,
    "neighbour": STORES,
    "copies": ["redis"],
    "restart": PERSISTENT_SERVERS,
    "data_loss": STORES,
    "failover": ["sentinel"],
    "outage": SERVERS,
    "failing_job": STORES,
    "all_killed": STORES,
}
"""The stores on which each situation of `operator_view.py` is staged, besides `one_url`."""


def mismatches(situation: str, store: str) -> str:
    return "\n".join(json.loads(inside("tests.hosts.operator_view", situation, store)))


@pytest.mark.parametrize("store", STORES)
def test_one_url_with_a_store_on_each_host_is_a_split(store: str) -> None:
    wrong = mismatches("one_url", store)
    assert not wrong, wrong


@pytest.mark.nightly
@pytest.mark.parametrize(("situation", "store"), [(row, store) for row, stores in TABLE.items() for store in stores])
def test_operator_sees_what_has_happened(situation: str, store: str) -> None:
    wrong = mismatches(situation, store)
    assert not wrong, wrong
