"""Behaviour shared by PostgreSQL and MySQL: restarts, timeouts, lock ordering and URLs."""

import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from election import BadStoreURL, StoreUnavailable, open_register
from election.register import Swap
from tests.support.registers import read_error, wait_for_cell
from tests.support.waiting import until


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in ("postgresql", "mysql")])
def scheme(request):
    return request.param


@pytest.fixture
def server(scheme, server_of):
    return server_of(scheme)


def test_restart_keeps_cells_and_starts_a_new_generation(scheme, server, opened, name):
    one, two = opened(server.url), opened(server.url)
    assert not one.remembers(0.2)
    first_seen = time.monotonic()
    until(lambda: one.remembers(0.2))
    old = one.swap(name, b"kept", None)
    assert one.generation(old) == two.generation(two.version(name)) != ""
    generations = {one.generation(old)}
    for _ in range(3 if scheme == "mysql" else 1):  # MySQL's start time is in seconds, so restart within one
        server.restart()
        cell = wait_for_cell(one, name)
        assert cell.data == b"kept"
        assert one.generation(cell.version) not in generations
        generations.add(one.generation(cell.version))
    assert wait_for_cell(two, name) == cell
    assert two.swap(name, b"late", old) is None
    until(lambda: not one.remembers(time.monotonic() - first_seen))
    assert one.swap(name, b"next", cell.version) is not None


def test_frozen_server_times_out_on_old_and_new_connections(server, opened, name):
    url = re.sub("timeout=[^&]*", "timeout=0.4", server.url)
    old, new = opened(url), opened(url)
    version = opened(server.url).swap(name, b"", None)
    wait_for_cell(old, name)
    server.freeze()
    try:
        for call in (lambda: old.swap(name, b"late", version), lambda: old.read(name), lambda: new.version(name)):
            with pytest.raises(StoreUnavailable, match="timed out"):
                call()
        results = new.swap_many([Swap(f"{name} {number}", b"", None) for number in range(300)])
        assert {type(result) for result in results} == {StoreUnavailable}
    finally:
        server.thaw()
    wait_for_cell(old, name)


def test_batches_in_opposite_orders_do_not_deadlock(scheme, server, opened):
    database = f"db_{uuid.uuid4().hex[:8]}"
    server.sql(f"CREATE DATABASE {database}")
    if scheme == "postgresql":
        server.sql(f"ALTER DATABASE {database} SET default_transaction_isolation = 'serializable'")

    def swap_repeatedly(names):
        register, results = opened(server.url_of(database)), []
        for _ in range(15):
            versions = register.versions(names)
            results += register.swap_many([Swap(n, b"", v) for n, v in zip(names, versions, strict=True)])
        return [result for result in results if isinstance(result, StoreUnavailable)]

    names = [f"cell {number}" for number in range(60)]
    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(swap_repeatedly, [names, names[::-1]])) == [[], []]


def test_old_server_is_rejected(scheme, server, opened, monkeypatch):
    minimum = 99 if scheme == "postgresql" else {"MariaDB": (99, 1), "MySQL": (99, 1)}
    monkeypatch.setattr(f"election.stores.{scheme}.register.MIN_SERVER_VERSION", minimum)
    error = read_error(opened(server.url))
    assert error.permanent
    assert re.search(r"99(\.1)? or later", str(error))


@pytest.mark.parametrize(
    ("url", "keyword"),
    [
        ("postgresql://h/d?password=hunter2%zz", "%25"),
        ("postgresql://u:hun:ter2/x@y@h/d", "%2F"),
        ("postgresql://u:12/hunter2@h/d", "%2F"),
        ("postgresql://h/d?password=hunter2&colour=blue", "percent-encode"),  # the rest may be part of the password
        ("postgresql://u:hunter2@h/d?colour=blue", "unknown option colour"),
        ("postgresql://h/d?timeout=0", "timeout=0"),
        ("postgresql://h/d?timeout=soon", "soon"),
        ("postgresql://h/d?durable=no", "durable=yes"),
        ("mysql://u:hunter2@h:port/d", "host:port"),
        ("mysql://u:hun:ter2/x@y@h/d", "%2F"),
        ("mysql://h/d/e", "database name"),
        ("mysql://h/d?colour=blue", "unknown option colour"),
        ("mysql://h/d?ssl=maybe", "true or false"),
        ("mysql://h/d?ssl-mode=maybe", "DISABLED, PREFERRED"),
        ("mysql://h/d?socket=/s", "host h"),
        ("mysql://h/d?ca=/nowhere", "not a file"),
        ("mysql://h/d?timeout=0", "timeout=0"),
    ],
)
def test_invalid_url_is_rejected_without_the_password(url, keyword):
    with pytest.raises(BadStoreURL, match=keyword) as caught:
        open_register(url)
    assert "hunter2" not in str(caught.value)
