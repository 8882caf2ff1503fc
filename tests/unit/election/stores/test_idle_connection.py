"""Detection of closed connections."""

import select
import selectors
import socket

import pytest

from election.stores.connections.idle_connection import is_readable


@pytest.mark.parametrize("patched", [False, True])
def test_closed_connection_is_readable(patched: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """`patched` mimics eventlet, which removes everything except `select`."""
    if patched:
        monkeypatch.delattr(select, "poll")
        monkeypatch.delattr(selectors, "PollSelector")
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            assert not is_readable(ours)
        assert is_readable(ours)
