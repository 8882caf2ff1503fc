"""Every report of a split says who uses which store, and gives both remedies."""

from dataclasses import replace

import pytest

from election.record import State
from election.stores.memory import MemoryRegister
from politics.cli.output.status_json import json_row
from politics.cli.output.status_view import render_status, render_to_fit
from politics.ops.dashboard.timeline import History
from politics.ops.status.health_check import check_problems, check_recent_runs
from politics.ops.status.polling.groups import GroupPoller
from politics.ops.status.summaries import detail_lines
from politics.peers.peer import Peer, SchedulerPeer
from politics.peers.splits import MAX_NAMED, describe_stores, split_remedies
from tests.support.overview import NOON, idle_job, row, shards

PRODUCTION = Peer("mailer", "a", "web", 1, "redis:1111", 7, "redis://db.example.com")
STAGING = Peer("mailer", "b", "stage", 2, "redis:2222", 8, "redis://stage.example.com")
COPY = replace(STAGING, store=PRODUCTION.store, _rival=PRODUCTION.id)
SAME_URL = replace(STAGING, store_url=PRODUCTION.store_url)


def dashboard(rows):
    history = History()
    history.update(rows, NOON)
    return " ".join(incident["text"] for incident in history.to_json(NOON)["wrong"])


TEXT_VIEWS = {
    "status": lambda rows: " ".join(render_status(rows).plain.split()),
    "watch": lambda rows: " ".join(render_to_fit(rows, []).plain.split()),
    "check": lambda rows: check_problems(rows)[1],
    "ran-within": lambda rows: check_recent_runs(rows, 3600)[1],
}
VIEWS = TEXT_VIEWS | {"dashboard": dashboard, "json": lambda rows: str(json_row(rows[0])["problems"])}


@pytest.mark.parametrize("view", VIEWS)
@pytest.mark.parametrize("other", [STAGING, COPY, SAME_URL], ids=["other store", "copy", "same URL"])
def test_report_names_the_hosts_their_urls_and_both_remedies(view, other):
    text = VIEWS[view]([row(members=(PRODUCTION, other))(NOON)])
    for expected in ("one deployment", "prefix=NAME", "web:1", "stage:2", PRODUCTION.store_url, other.store_url):
        assert expected in text
    assert PRODUCTION.store not in text


@pytest.mark.parametrize("view", TEXT_VIEWS)
def test_split_scheduler_is_reported_once_for_all_its_jobs(view):
    processes = tuple(
        SchedulerPeer("shop/", peer.id, peer.host, peer.pid, peer.store, store_url=peer.store_url)
        for peer in (PRODUCTION, STAGING)
    )
    jobs = [idle_job(f"shop/{name}", scheduler="shop", processes=processes)(NOON) for name in ("bill", "mail")]
    assert VIEWS[view](jobs).count("prefix=NAME") == 1


def test_member_that_announces_no_url_is_shown_with_the_observers():
    register = MemoryRegister()
    without_multicast = replace(PRODUCTION, store=register.identity(), store_url="")
    rows = GroupPoller(register, "memory://ours", ["mailer"], lambda: [without_multicast, STAGING]).poll()
    assert "memory://ours (web:1)" in check_problems(rows)[1]


def test_unknown_url_is_replaced_by_the_identity_and_not_assumed_to_be_the_same():
    peers = [PRODUCTION, replace(STAGING, store_url="")]
    assert f"{STAGING.store} (stage:2)" in describe_stores(peers)
    assert split_remedies(peers) == split_remedies([PRODUCTION, STAGING]) != split_remedies([PRODUCTION, SAME_URL])


def test_split_at_one_address_is_not_blamed_on_the_server_alone():
    text = split_remedies([PRODUCTION, SAME_URL])
    assert "schema" in text
    assert "old primary" in text


def test_report_of_a_large_group_stays_short():
    peers = [replace(PRODUCTION, pid=number, store=f"redis:{number % 20}") for number in range(1000)]
    assert describe_stores(peers).count("web:") == MAX_NAMED * MAX_NAMED


def test_advice_for_members_that_all_use_another_store_allows_for_staging():
    rows = [row(pid=None, members=(STAGING,), elsewhere=True)(NOON)]
    assert "prefix=NAME" in check_problems(rows)[1]


def standbys(polled):
    return [line.split()[0] for line in detail_lines(polled, wide=False) if "standby" in line]


def test_shard_worker_in_the_other_store_is_not_a_standby():
    owner = replace(PRODUCTION, fence=None)
    spare = replace(owner, id="c", pid=3)
    members = (owner, spare, replace(STAGING, fence=None))
    polled = replace(shards("mailer", State.HELD)(NOON), members=members, store_identity=PRODUCTION.store)
    assert standbys(polled) == ["web:3"]


@pytest.mark.parametrize(("fence", "expected"), [(None, []), (8, ["stage:3"])], ids=["no leader", "leader"])
def test_member_of_an_unread_store_is_a_standby_only_beside_a_leader(fence, expected):
    members = [replace(STAGING, fence=fence), replace(STAGING, id="c", pid=3, fence=None)]
    (polled,) = GroupPoller(MemoryRegister(), "memory://", ["mailer"], lambda: members).poll()
    assert standbys(polled) == expected
