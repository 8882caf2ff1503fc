"""ZooKeeper's notifications share the register's connection, and must not outlive it."""

import threading

import pytest

from election.stores.zookeeper.register import ZooKeeperRegister
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.xdist_group("zookeeper")


def test_late_listener_does_not_reconnect_a_closed_register(server_of, opened, name, monkeypatch):
    arrived = threading.Event()
    closed = threading.Event()
    finished = threading.Event()
    open_stream = ZooKeeperRegister._stream

    def open_stream_late(register):
        arrived.set()
        closed.wait(DEADLINE)
        try:
            return open_stream(register)
        finally:
            finished.set()

    monkeypatch.setattr(ZooKeeperRegister, "_stream", open_stream_late)
    register = opened(server_of("zookeeper").url)
    register.watch(name, lambda: None)
    assert arrived.wait(DEADLINE)
    register.close()
    closed.set()
    assert finished.wait(DEADLINE)
    assert register._holder.get().connection is None
