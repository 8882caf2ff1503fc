"""Batches of reads and orders give the results of single ones, on any kind of store."""

from dataclasses import replace

import pytest

from election import Lock, Register, StoreUnavailable, look
from election.admin.many_leases import RecordCache, read_cells, try_write_orders
from election.cell import write_orders
from election.errors import BadRecord
from election.testing import Fault, FaultyRegister, FaultyStore


class Renaming:
    def read(self, name):
        return self.store.link().read(f"acme:{name}")

    def swap(self, name, data, expected):
        return self.store.link().swap(f"acme:{name}", data, expected)


class PlainWrapper(Renaming):
    def __init__(self, store):
        self.store = store

    def shard(self, name):
        return self

    def __getattr__(self, name):
        return getattr(self.store.link(), name)


class RegisterWrapper(PlainWrapper, Register):
    pass


class Subclass(Renaming, FaultyRegister):
    pass


def create(register, *names):
    for name in names:
        with Lock(name, store=register):
            pass


def own_name(name, _record):
    return {"for": name}


@pytest.fixture
def register(fake_store):
    link = fake_store.link()
    create(link, "a", "b", "c")
    return link


@pytest.mark.parametrize("make_store", [PlainWrapper, RegisterWrapper, Subclass])
def test_batches_go_through_the_applications_read_and_swap(fake_store, register, make_store):
    create(register, "acme:a")
    assert try_write_orders(make_store(fake_store), ["a", "b"], own_name).written.keys() == {"a"}
    assert look(register, "acme:a").orders == {"for": "a"}
    assert not look(register, "a").orders


def test_cell_of_a_lease_is_read_from_that_leases_server(fake_clock):
    servers = {name: FaultyStore(fake_clock).link() for name in "ab"}

    class Sharded(Register):
        def shard(self, name):
            return servers[name]

    for name, server in servers.items():
        server.swap(name.upper(), name.encode(), None)
    cells = read_cells(Sharded(), "ab", str.upper)
    assert {name: cell.data for name, cell in cells.items()} == {"a": b"a", "b": b"b"}


def test_batch_that_times_out_is_read_one_by_one(fake_store, register):
    class SlowLink(FaultyRegister):
        def read_many(self, names):
            raise StoreUnavailable("timed out")

    assert read_cells(SlowLink(fake_store), "abcd") == {name: register.read(name) for name in "abc"}


@pytest.mark.parametrize(("names", "requests"), [("a", 1), ("abc", 2)])
def test_outage_costs_one_more_request_at_most(register, names, requests):
    register.cut = True
    register.calls = 0
    with pytest.raises(StoreUnavailable):
        read_cells(register, names)
    assert register.calls == requests


def test_fetched_records_need_no_request_and_keep_their_own_errors(fake_store, register):
    fake_store.corrupt("b")
    records = RecordCache(register)
    records.fetch(["a", "b", "missing"])
    register.cut = True
    assert records.look("a") == look(fake_store.link(), "a")
    assert records.look("missing") is None
    with pytest.raises(BadRecord):
        records.look("b")


def test_orders_change_nothing_else_and_skip_what_cannot_take_them(fake_store, register):
    fake_store.corrupt("b")
    before = look(register, "a")
    orders = {"a": {"go": 1}, "b": {"go": 1}, "c": None, "missing": {"go": 1}}
    sent = try_write_orders(register, orders, lambda name, _record: orders[name])
    assert sent.written == {"a": before}
    assert not sent.unconfirmed
    assert look(register, "a") == replace(before, orders={"go": 1})


def test_conflict_is_told_from_a_missing_response(fake_store, register):
    def interfere(method):
        if method == "swap_many":
            write_orders(fake_store.link(), "a", lambda _record: {"first": 1})

    register.before = interfere
    register.fail(None, None, Fault.DROPPED)
    sent = try_write_orders(register, "abc", own_name)
    assert sent.written.keys() == {"b"}
    assert sent.unconfirmed.keys() == {"c"}
    assert look(register, "a").orders == {"first": 1}
