"""A custom register needs only `read` and `swap`, and need not be hashable."""

import secrets
import shutil
from contextlib import closing
from dataclasses import dataclass, field

import pytest

from election import Lock, Register, look, open_register
from election.record import State
from election.stores.memory import MemoryRegister
from politics import Scheduler, TokenWorker
from tests.support.overview import leave_locks
from tests.support.plugin_store import Minimal
from tests.support.waiting import STEADY_TTL, until


@dataclass
class Custom(Register):
    cells: MemoryRegister = field(default_factory=MemoryRegister)
    writes: int = 0

    def identity(self):
        return self.cells.identity()

    def shard(self, name):
        return self

    def read(self, name):
        return self.cells.read(name)

    def swap(self, name, data, expected):
        self.writes += 1
        return self.cells.swap(name, data, expected)

    def remembers(self, seconds):
        return True

    def names(self):
        return self.cells.names()

    def close(self):
        self.cells.close()


def test_lock_in_a_dataclass_register_is_renewed():
    store = Custom()
    with Lock("backup", store=store, ttl=STEADY_TTL):
        writes = store.writes
        until(lambda: store.writes > writes, "a renewal")


def test_workers_run_on_a_dataclass_register():
    ran, store = set(), Custom()
    jobs = Scheduler(f"shop{secrets.token_hex(4)}", store=store)
    jobs.every(0.1, name="job")(lambda _term: ran.add("scheduler"))
    worker = TokenWorker(group="job", store=store, schedule="* * * * * *", announce=False)
    worker.start(lambda _term: ran.add("worker"))
    try:
        with jobs:
            until(lambda: len(ran) == 2, "both jobs")
    finally:
        worker.stop()


def test_defaults_promise_nothing(tmp_path):
    store = Minimal(f"acme://{tmp_path}/cells")
    assert store.shard("a") is store
    assert store.remembers(0) is False
    assert store.names() is None


def test_default_identity_lasts_as_long_as_the_data(tmp_path):
    store = Minimal(f"acme://{tmp_path}/cells")
    identity = store.identity()
    assert Minimal(store.url).identity() == identity
    (tmp_path / "cells").unlink()
    assert store.identity() != identity


@pytest.mark.parametrize("method", ["read", "swap"])
def test_missing_method_is_named(monkeypatch, method):
    monkeypatch.delattr(Custom, method)
    with pytest.raises(NotImplementedError, match=method), Lock("backup", store=Custom(), timeout=0):
        pass


class Wrapper(Register):
    def __init__(self, inner):
        self.inner = inner
        self.read = inner.read
        self.swap = inner.swap

    def __getattr__(self, name):
        return getattr(self.inner, name)


class CallWrapper(Wrapper):
    """Wraps each call, as one would to time or log it."""

    def __getattr__(self, name):
        attribute = getattr(self.inner, name)
        if not callable(attribute):
            return attribute
        return lambda *args: attribute(*args)


class BlindCallWrapper(Wrapper):
    """Takes every attribute for a method, which hides how many servers the store has."""

    def __getattr__(self, name):
        return lambda *args: getattr(self.inner, name)(*args)


@pytest.mark.parametrize("wrap", [Wrapper, CallWrapper])
def test_wrapper_has_the_identity_of_the_wrapped_store(wrap):
    inner = open_register("memory://?prefix=staging")
    assert wrap(inner).identity() == inner.identity()


@pytest.mark.parametrize("wrap", [Wrapper, CallWrapper, BlindCallWrapper])
def test_wrapper_of_several_servers_has_no_identity(wrap):
    assert wrap(open_register("memcached://localhost:1,localhost:2")).identity() == ""


@pytest.mark.parametrize("wrap", [Wrapper, CallWrapper, BlindCallWrapper])
def test_wrapper_does_not_trust_a_release_that_comes_from_a_backup(wrap, tmp_path):
    with closing(open_register(f"sqlite:///{tmp_path}/live/leases.db")) as live:
        leave_locks(wrap(live), ["payroll"])
        assert look(wrap(live), "payroll").state is State.OPEN
    shutil.copytree(tmp_path / "live", tmp_path / "backup")
    with closing(open_register(f"sqlite:///{tmp_path}/backup/leases.db")) as restored:
        assert look(wrap(restored), "payroll").state is State.VACANT


OWN_VERSIONS = {
    "dictionary": lambda version: {"primary": version},
    "number": hash,
    "text": lambda version: version[1].hex(),
    "bytes": lambda version: version[1],
    "tag first": lambda version: ("checksum", version),
    "tag last": lambda version: (version, "checksum"),
}


@pytest.mark.parametrize("kind", OWN_VERSIONS)
def test_wrapper_with_versions_of_its_own_has_no_generation(kind, tmp_path):
    with closing(open_register(f"sqlite:///{tmp_path}/leases.db")) as inner:
        version = OWN_VERSIONS[kind](inner.swap("payroll", b"", None))
        assert Wrapper(inner).generation(version) == ""
