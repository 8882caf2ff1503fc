"""Samples of the formats that are new in 0.3.0.dev0 open intact. `data/0.3.0.dev0/write.py` shows what they contain."""

import contextlib
import json
import sqlite3
from datetime import date
from decimal import Decimal

import pytest

from discovery.board.cells import ROSTER, is_recent, pulse_key, read_roster, read_sheet, sheet_key
from discovery.registry import offer
from election import look, open_register
from politics import feed, items, rows
from politics.jobs import Jobs, NoResult, Queue
from politics.peers import peer
from tests.released import releases_from
from tests.support.commands import politics
from tests.support.feeds import drained
from tests.support.observed_worker import Idle
from tests.support.samples import TTL, check_leases
from tests.support.servers.mysql import MySQLServer
from tests.support.waiting import DEADLINE, SOON, until

pytestmark = pytest.mark.parametrize("samples", releases_from("0.3.0.dev0"), indirect=True)


def check_jobs(url):
    with Queue(url, "invoices") as queue, contextlib.closing(Jobs(url)) as jobs:
        assert jobs.receipt(1).result(0) == {"sent": True}
        with pytest.raises(NoResult, match="no such address"):
            jobs.receipt(2).result(0)
        assert queue.put("duplicate", key="Ann") == 3
        with queue.claim(DEADLINE) as job:
            assert job.data == {"due": date(2030, 1, 2), "total": Decimal("9.99")}


def test_typed_job_data(samples):
    check_jobs(f"sqlite:///{samples}/invoices.db")


def check_announcements(url):
    """Check that they parse, and that a running worker deletes them because their process is gone."""
    with contextlib.closing(open_register(url)) as register:
        ids = read_roster(register.read(ROSTER).data).revisions
        sheets = [read_sheet(register.read(sheet_key(each)).data) for each in ids]
        notices = {name.split()[0]: (name.split()[1], each) for sheet in sheets for name, each in sheet.notices.items()}
        assert peer.parse(notices[peer.ANNOUNCEMENT_KIND][1]).group == "announced"
        assert offer.parse(*notices[offer.ANNOUNCEMENT_KIND], secret=b"", now=0).service[:2] == ("shop", "Prices")
        assert all(is_recent(register.read(pulse_key(each)).data, now=0, lifetime=1) for each in ids)
        with Idle(group="announced", store=url):
            until(lambda: not any(register.read_many([key(each) for each in ids for key in (sheet_key, pulse_key)])))


def test_mysql_tables_and_announcements(samples, monkeypatch):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.5")
    with MySQLServer() as server:
        for statement in (samples / "mysql.sql").read_text().splitlines():
            server.sql(statement)
        check_leases(server.url)
        check_jobs(server.url)
        check_announcements(server.url)


def test_memcached_epoch_and_name_index(samples, own_memcached):
    sample, url = json.loads((samples / "memcached.json").read_text()), f"{own_memcached.url}?timeout={SOON:g}"
    for key, item in sample.items():
        own_memcached.ask(f"set {key} {item['flags']} 0 {len(item['data'])}\r\n{item['data']}")
    with contextlib.closing(open_register(url)) as register:
        assert sample["politics-identity"]["data"] in register.identity()
        # A record from another epoch would read as vacant.
        assert [look(register, name).state for name in ("held", "released")] == ["held", "open"]
    check_leases(url)


def test_dead_lettered_feed_item_can_be_retried(store):
    (found,) = json.loads(politics("feeds", "list", "numbers", "--json", "--store", store).out)
    assert (found["item"], found["state"], found["attempts"]) == (3, "aside", 1)
    assert "no such customer" in found["error"]
    assert politics("feeds", "retry", "numbers", "--store", store).status == 0
    with feed("numbers", lambda: range(5), store=store, lease_ttl=TTL) as offered:
        assert drained(items(offered)) == [3]


def test_feed_of_rows_resumes(store, samples):
    query = "SELECT id FROM orders WHERE id > ? ORDER BY id LIMIT ?"
    source = rows(lambda: sqlite3.connect(samples / "orders.db"), query, 2)
    with feed("orders", source, store=store, lease_ttl=TTL) as offered:
        assert [row[0] for batch in drained(items(offered)) for row in batch] == [5, 6, 7, 8, 9, 10]
