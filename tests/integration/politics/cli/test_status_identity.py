"""`politics status` tells a flushed store from a different one, although the server does not tell its age."""

import json
import os

import pytest

from discovery.beacon import Beacon
from politics import Peer
from politics.peers.peer import ANNOUNCEMENT_KIND
from tests.support.commands import politics
from tests.support.processes import python
from tests.support.servers.redis import RedisServer
from tests.support.waiting import until

pytestmark = pytest.mark.xdist_group("network")

WORKER = """
import sys
from politics import TokenWorker
TokenWorker(group=sys.argv[1], store=sys.argv[2], lease_ttl=5, sticky=True).process(lambda term: None)
"""


@pytest.fixture
def group(monkeypatch):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.5")
    return f"mailer-{os.urandom(4).hex()}"


def row_of(group, *options):
    (row,) = json.loads(politics("status", group, "--json", *options).out)
    return row


def test_other_redis_with_the_same_url_is_not_mistaken_for_a_restart(group):
    with RedisServer() as server, Beacon() as beacon, python(WORKER, group, server.url):
        store = ("--store", server.url)
        until(lambda: any(each["store"] for each in row_of(group, *store)["members"]))
        twin = Peer(group, "b", "web2", 2, "redis:another", store_url=server.url)
        beacon.announce(ANNOUNCEMENT_KIND, twin.properties())
        until(lambda: row_of(group, *store)["split"])
        assert "restarted in the last" not in politics("status", group, *store).out


def test_flushed_redis_is_not_mistaken_for_a_different_one(group):
    never_rechecks = "from politics.peers import membership; membership.IDENTITY_RECHECK_SECONDS = 3600"
    with RedisServer() as server, Beacon() as beacon, python(never_rechecks + WORKER, group, server.url):
        store = ("--store", server.url)
        (before,) = until(lambda: [each["store"] for each in row_of(group, *store)["members"] if each["store"]])
        not_yet_listed = Peer(group, "b", "web2", 2, before, store_url=server.url)
        beacon.announce(ANNOUNCEMENT_KIND, not_yet_listed.properties())
        server.client.flushall()

        def corrected():
            row = row_of(group, *store)
            return [each["store"] == before for each in row["members"]] == [False, False] and row

        row = until(corrected)
        assert (row["elsewhere"], row["split"]) == (False, False)
