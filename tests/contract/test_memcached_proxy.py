"""Tests for the memcached proxy that other tests use."""

import contextlib
import socket

import pytest

from tests.support.servers.memcached import Memcached
from tests.support.servers.memcached_proxy import MemcachedProxy
from tests.support.waiting import SOON


def test_connection_survives_a_restart_and_cas_ids_repeat(own_memcached: Memcached) -> None:
    with (
        MemcachedProxy(own_memcached) as proxy,
        socket.create_connection(("127.0.0.1", proxy.port), SOON) as client,
        client.makefile("rb") as lines,
    ):

        def ask(command: bytes, answer: bytes) -> None:
            client.sendall(command)
            assert b"".join(lines.readline() for _ in range(answer.count(b"\n"))) == answer

        ask(b"add a 0 0 1\r\n1\r\ngets a\r\n", b"STORED\r\nVALUE a 0 1 1\r\n1\r\nEND\r\n")
        own_memcached.stop()
        ask(b"gets a\r\n", b"SERVER_ERROR backend failure\r\n")
        own_memcached.start()
        ask(b"gets a\r\n", b"END\r\n")
        ask(b"add a 0 0 1\r\n2\r\ncas a 0 0 1 1\r\n3\r\n", b"STORED\r\nSTORED\r\n")


def test_keys_are_sharded_across_servers() -> None:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(Memcached(version="1.6.45")) for _ in range(2)]
        proxy = stack.enter_context(MemcachedProxy(*servers))
        with socket.create_connection(("127.0.0.1", proxy.port), SOON) as client, client.makefile("rb") as lines:
            for number in range(20):
                client.sendall(b"set %d 0 0 1\r\nx\r\n" % number)
                assert lines.readline() == b"STORED\r\n"
            client.sendall(b"get %b\r\n" % b" ".join(b"%d" % number for number in range(20)))
            assert [lines.readline() for _ in range(41)][::2] == [
                *(b"VALUE %d 0 1\r\n" % n for n in range(20)),
                b"END\r\n",
            ]
        assert min(int(server.stats()["curr_items"]) for server in servers) > 0


@pytest.mark.parametrize("own_stats", [True, False])
def test_stats_come_from_the_proxy_or_the_server(own_memcached: Memcached, own_stats: bool) -> None:
    with MemcachedProxy(own_memcached, own_stats=own_stats) as proxy:
        with socket.create_connection(("127.0.0.1", proxy.port), SOON) as client:
            client.sendall(b"stats\r\n")
            said = b"".join(iter(client.makefile("rb").readline, b"END\r\n"))
        assert (b"\r\nSTAT proxy_" in said) == own_stats
        assert (b"STAT pid %b\r\n" % own_memcached.stats()["pid"].encode() in said) != own_stats
