"""Whether a connection has ended while nobody used it."""

import select
import selectors
import socket

import pytest

from election.stores.idle_connection import is_readable


@pytest.mark.parametrize("patched", [False, True])
def test_the_end_of_a_connection_can_be_read(patched: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also in a program that eventlet has patched: it takes away all ways to look but `select`."""
    if patched:
        monkeypatch.delattr(select, "poll")
        monkeypatch.delattr(selectors, "PollSelector")
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            assert not is_readable(ours)
        assert is_readable(ours)
