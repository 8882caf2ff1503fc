"""Every store lists its leases in pages, and a sorted one reads only the range that is asked for."""

import uuid
from itertools import chain

import pytest

from election.stores.pages import name_pages
from election.stores.prefix import PrefixedRegister
from election.stores.sqlite.register import SQLiteRegister
from tests.contract.conftest import each_store
from tests.support.old_stores import age_store
from tests.support.stores import KINDS

sorted_stores = each_store(lambda kind: kind in [KINDS[name] for name in ("sqlite", "postgresql", "mysql", "etcd")])


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr("election.register.NAMES_PER_PAGE", 3)
    monkeypatch.setattr("election.stores.pages.NAMES_PER_PAGE", 3)


@pytest.fixture
def register(stores):
    return PrefixedRegister(stores.client(), uuid.uuid4().hex)


@each_store(lambda kind: not kind.forgets and not kind.quorum)
def test_deleting_each_page_skips_no_name(register):
    names = age_store(register, 9)
    listed = set()
    for page in name_pages(register):
        listed.update(page)
        register.remove(list(zip(page, register.versions(page), strict=True)))
    assert listed == set(names)
    assert register.names() == []


@sorted_stores
def test_range_has_only_its_own_pages(register):
    inside = ["shop/", "shop/%", "shop/A", "shop/a", "shop/a b", "shop/é", "shop/\N{PIG}"]
    outside = ["Shop/a", "a", "shop", "shop.", "shop0", "x", "y", "z"]
    internal = [f"\t{number}" for number in range(4)]  # a whole page without a lease
    for name in [*inside, *outside, *internal]:
        register.swap(name, b"x", None)
    assert list(name_pages(register, "shop/")) == [inside[:3], inside[3:6], inside[6:]]
    assert register.names() == sorted(inside + outside)


def test_names_of_a_subclass_or_wrapper_are_used(tmp_path):
    class Subclass(SQLiteRegister):
        def names(self):
            return super().names()[1:]

    class Wrapper:
        def __getattr__(self, name):
            return getattr(store, name)

        def names(self):
            return iter(store.names()[1:])

    store = Subclass(tmp_path / "leases.db")
    names = age_store(store, 7)
    assert list(chain.from_iterable(name_pages(store))) == names[1:]
    assert list(chain.from_iterable(name_pages(Wrapper()))) == names[2:]
    store.close()
