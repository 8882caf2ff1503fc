"""Names that may hide several memcacheds, and services that are refused."""

import json
import socket
import threading
from typing import Any

import pytest

from tests.support.alarms import Alarm, alarm_soon
from tests.support.commands import politics
from tests.support.registers import client, permanent_error
from tests.support.servers.memcached import Memcached
from tests.support.servers.memcached_proxy import MemcachedProxy
from tests.support.waiting import DEADLINE, SOON

TWO_NODES = b"one.example.com|192.0.2.1|11211 two.example.com||11211"


class ClusterNode(MemcachedProxy):
    """Adds the discovery command of a managed cluster. Without `nodes`, that command closes the connection."""

    def __init__(self, server: Memcached, nodes: bytes) -> None:
        super().__init__(server)
        self.nodes = nodes

    def answer(self, line, more, backends):
        if not line.startswith(b"config get cluster"):
            return super().answer(line, more, backends)
        if not self.nodes:
            raise ConnectionError
        listing = b"1\n%b\n" % self.nodes
        return b"CONFIG cluster 0 %d\r\n%b\r\nEND\r\n" % (len(listing), listing)


class FallsSilent(MemcachedProxy):
    """Responds to nothing after the discovery command, whose response is `last_response`."""

    def __init__(self, server: Memcached, last_response: bytes) -> None:
        super().__init__(server)
        self.last_response = last_response
        self.is_silent = False
        self.has_ignored = threading.Event()

    def answer(self, line, more, backends):
        if line.startswith(b"config get cluster"):
            self.is_silent = True
            if self.last_response:
                return self.last_response
        if not self.is_silent:
            return super().answer(line, more, backends)
        self.has_ignored.set()
        return b""


@pytest.fixture(autouse=True)
def _(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve every name to this host."""
    resolve = socket.getaddrinfo

    def resolve_locally(_host: str, *rest: Any, **more: Any) -> Any:
        return resolve("127.0.0.1", *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_locally)
    monkeypatch.setattr("politics.ops.doctor.checks.CLOCK_SAMPLE_SECONDS", 0.0)


@pytest.mark.parametrize(
    ("hosts", "nodes", "is_refused"),
    [
        (["cache.example.com"], TWO_NODES, True),
        (["TWO.example.com."], TWO_NODES, False),
        (["192.0.2.1"], TWO_NODES, False),
        (["a.example.com", "b.example.com"], TWO_NODES, False),
        (["a.example.com", "b.example.com"], TWO_NODES + b" three.example.com||11211", True),
        (["cache.example.com"], TWO_NODES.split()[0], False),
        (["cache.example.com"], b"", False),
    ],
)
def test_only_a_possible_cluster_endpoint_is_refused(own_memcached, hosts, nodes, is_refused):
    with ClusterNode(own_memcached, nodes) as node:
        url = "memcached://" + ",".join(f"{host}:{node.port}" for host in hosts)
        if is_refused:
            assert "configuration endpoint" in permanent_error(url)
        else:
            with client(url) as register:
                assert register.swap("a", b"", None)


@pytest.mark.parametrize("last_response", [b"", b"ERROR\r\n"], ids=["for a cluster", "for a load balancer"])
def test_timeout_of_a_signal_handler_interrupts_the_check(own_memcached, last_response):
    with (
        FallsSilent(own_memcached, last_response) as node,
        client(f"memcached://127.0.0.1:{node.port}?timeout={DEADLINE:g}") as register,
        pytest.raises(Alarm),
        alarm_soon(lambda: node.has_ignored.wait(DEADLINE)),
    ):
        register.read("a")


def test_doctor_reports_a_cluster_endpoint(own_memcached):
    with ClusterNode(own_memcached, TWO_NODES) as node:
        url = f"memcached://cache.example.com:{node.port}?timeout={SOON:g}"
        result = politics("doctor", "--json", "--store", url, POLITICS_INTERFACES="127.0.0.1")
    levels = [found["level"] for found in json.loads(result.out) if "configuration endpoint" in found["text"]]
    assert levels == ["danger"]


def test_memcachier_is_refused_by_name(memcached):
    url = f"memcached://user:secret@mc1.dev.ec2.memcachier.com:{memcached.port}"
    assert "MemCachier" in permanent_error(url)
    result = politics("doctor", "--store", url, POLITICS_INTERFACES="127.0.0.1")
    assert result.status == 1
    assert "MemCachier" in result.said
    assert "unreachable" not in result.said
