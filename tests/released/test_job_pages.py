"""The job pages of memcached and the quorum, which are new in 1.6.0: their samples, and a store shared with 1.5.0."""

import itertools
import json

import pytest

from election.record import Record, State
from election.stores.memcached import name_index
from election.stores.quorum import register as quorum
from tests.released import run_released
from tests.support.registers import client
from tests.support.samples import DATA
from tests.support.servers.memcached import MemcachedStores
from tests.support.waiting import SOON

SAMPLE = json.loads((DATA / "1.6.0/job_pages.json").read_text())
JOB = Record(1, "holder", 1, 1000, State.OPEN, note={"continuous": True}).encode()
LOCK = Record(1, "holder", 1, 1000, State.OPEN).encode()

WRITE_AND_LIST = f"""
import sys
from election import open_register
from election.register import Swap
from election.stores.quorum import register as quorum

quorum.REPAIR_TIMEOUT_SECONDS = {SOON}
url, data, *names = sys.argv[1:]
register = open_register(url + "?timeout={SOON}")
assert all(register.swap_many([Swap(name, data.encode(), None) for name in names]))
print(*register.names())
"""


def store_item(server, key, text):
    assert server.ask(f"set {key} 0 0 {len(text)}\r\n{text}") == "STORED"


def test_sample_of_memcached(own_memcached):
    for key, page in SAMPLE["memcached"].items():
        store_item(own_memcached, key, page)
    store_item(own_memcached, "politics:billing", JOB.decode())
    with client(own_memcached.url) as register:
        assert register.names() == ["billing"]


def test_sample_of_a_quorum():
    with MemcachedStores("quorum+memcached", 3) as servers, client(servers.url) as register:
        for name, page in SAMPLE["quorum"].items():
            assert register.swap(name, page.encode(), None)
        assert register.names() == ["billing"]


def locks_that_displace(job, page_of):
    """Return enough lock names to fill the page that a job shares with locks."""
    names = (f"order-{job}-{number:060}" for number in itertools.count())
    return list(itertools.islice((name for name in names if page_of(name) == page_of(job)), 120))


@pytest.mark.parametrize(
    ("scheme", "size", "page_of"),
    [
        ("memcached", 1, lambda name: name_index._page_of(name.encode(), name_index.OVERFLOW_PAGES)),
        ("quorum+memcached", 3, lambda name: quorum._index_cell(name, quorum.INDEX_CELLS)),
    ],
    ids=["single", "quorum"],
)
def test_index_is_shared_with_a_release_without_job_pages(scheme, size, page_of, tmp_path, monkeypatch):
    monkeypatch.setattr(quorum, "REPAIR_TIMEOUT_SECONDS", SOON)
    with MemcachedStores(scheme, size) as servers, client(servers.url) as register:

        def write_and_list_in_old_release(data, *names):
            output = run_released("1.5.0", WRITE_AND_LIST, servers.url, data.decode(), *names, folder=tmp_path)
            return set(output.decode().split())

        jobs = {"ours", "theirs"}
        store_item(servers, "politics-names", "old\n" * 2048)
        assert register.swap("ours", JOB, None)
        assert write_and_list_in_old_release(JOB, "theirs") == jobs
        assert set(register.names()) == jobs

        assert register.swap("theirs", JOB, register.version("theirs"))  # an upgraded worker takes over
        locks = [name for job in jobs for name in locks_that_displace(job, page_of)]
        assert jobs.isdisjoint(write_and_list_in_old_release(LOCK, *locks))
        assert jobs.issubset(register.names())
