"""On every store, `status`, `--check`, `--json`, `doctor` and the dashboard show what has really happened."""

import json

import pytest

from tests.hosts.network import inside
from tests.hosts.own_stores import STORES

LIMIT_SECONDS = 300
"""For a situation and all its views. Each of their waits has its own deadline, and on a busy host the waits add up."""

pytestmark = pytest.mark.timeout(LIMIT_SECONDS + 10)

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
    return "\n".join(json.loads(inside("tests.hosts.operator_view", situation, store, seconds=LIMIT_SECONDS)))


@pytest.mark.parametrize("store", STORES)
def test_one_url_with_a_store_on_each_host_is_a_split(store: str) -> None:
    wrong = mismatches("one_url", store)
    assert not wrong, wrong


def case(situation: str, store: str) -> object:
    if situation == "failover":
        reason = "after a pause of 2 s, a Sentinel enters TILT mode and starts no failover for 30 s"
        return pytest.param(situation, store, marks=pytest.mark.real_time(reason=reason))
    return pytest.param(situation, store)


@pytest.mark.nightly
@pytest.mark.parametrize(("situation", "store"), [case(row, store) for row in TABLE for store in TABLE[row]])
def test_operator_sees_what_has_happened(situation: str, store: str) -> None:
    wrong = mismatches(situation, store)
    assert not wrong, wrong
