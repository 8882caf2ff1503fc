"""What each store keeps besides the records opens intact: tables, epochs, indexes, prefixes and IDs.

tests/kubernetes/test_released.py opens the stored Leases on a real API server.
"""

import contextlib
import json

import pytest

from discovery.registry import offer
from discovery.store_announcements.cells import ROSTER, is_recent, pulse_key, read_roster, read_sheet, sheet_key
from election import (
    Register,
    look,
    open_register,
)
from election.clock import SystemClock
from election.record import Record, State
from election.testing import FaultyStore
from politics.peers import peer
from tests.released import written_since
from tests.support.observed_worker import Idle
from tests.support.registers import client
from tests.support.samples import DATA, check_jobs, check_leases, load_sample
from tests.support.servers.memcached import MemcachedStores
from tests.support.servers.mysql import MySQLServer
from tests.support.waiting import SOON, until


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


@written_since("0.3.0.dev0")
def test_mysql_tables_and_announcements(samples, monkeypatch):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.5")
    with MySQLServer() as server:
        for statement in (samples / "mysql.sql").read_text().splitlines():
            server.sql(statement)
        check_leases(server.url)
        check_jobs(server.url)
        check_announcements(server.url)


@written_since("0.3.0.dev0")
def test_memcached_epoch_and_name_index(samples, own_memcached):
    sample, url = json.loads((samples / "memcached.json").read_text()), f"{own_memcached.url}?timeout={SOON:g}"
    for key, item in sample.items():
        own_memcached.ask(f"set {key} {item['flags']} 0 {len(item['data'])}\r\n{item['data']}")
    with contextlib.closing(open_register(url)) as register:
        assert sample["politics-identity"]["data"] in register.identity()
        # A record from another epoch would read as vacant.
        assert [look(register, name).state for name in ("held", "released")] == ["held", "open"]
    check_leases(url)


@written_since("0.7.0")
def test_memcached_is_trusted_from_its_recorded_first_use(release, own_memcached):
    """A reader records no first use, so only the sample's can end the wait."""
    for key, item in json.loads((DATA / release / "memcached.json").read_text()).items():
        own_memcached.ask(f"set {key} {item['flags']} 0 {len(item['data'])}\r\n{item['data']}")
    with contextlib.closing(open_register(f"{own_memcached.url}?timeout={SOON:g}")) as register:
        until(lambda: register.remembers(0.0), "the server to be trusted")
        assert not register.remembers(3600.0)


def job_pages(release):
    return json.loads((DATA / release / "job_pages.json").read_text())


JOB = Record(1, "holder", 1, 1000, State.OPEN, note={"continuous": True}).encode()


def store_item(server, key, text):
    assert server.ask(f"set {key} 0 0 {len(text)}\r\n{text}") == "STORED"


@written_since("1.6.0")
def test_job_pages_of_memcached(release, own_memcached):
    for key, page in job_pages(release)["memcached"].items():
        store_item(own_memcached, key, page)
    store_item(own_memcached, "politics:billing", JOB.decode())
    with client(own_memcached.url) as register:
        assert register.names() == ["billing"]


@written_since("1.6.0")
def test_job_pages_of_a_quorum(release):
    with MemcachedStores("quorum+memcached", 3) as servers, client(servers.url) as register:
        for name, page in job_pages(release)["quorum"].items():
            assert register.swap(name, page.encode(), None)
        assert register.names() == ["billing"]


@written_since("0.3.0")
def test_prefixed_keys(store):
    check_leases(f"{store}?prefix=staging")


class ReadOnlyStore(Register):
    def __init__(self, link):
        self.link = link

    def read(self, name):
        return self.link.read(name)

    def swap(self, name, data, expected):
        pytest.fail(f"wrote {name!r}")


@written_since("1.4.0")
def test_custom_store_keeps_its_identity(release):
    """Otherwise old and new workers would report that they use different stores."""
    register = ReadOnlyStore(load_sample(FaultyStore(SystemClock()), release, "custom_store"))
    assert register.identity() == (DATA / release / "custom_store_identity.txt").read_text().strip()
