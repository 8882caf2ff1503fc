"""The metrics port under idle, slow and numerous clients."""

import contextlib
import os
import re
import resource
import socket
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from politics.monitoring.metrics import Metrics, serve
from politics.monitoring.metrics.server import MAX_CONNECTIONS
from tests.support.processes import running
from tests.support.waiting import SOON, until


@pytest.fixture
def port() -> Iterator[int]:
    with serve([Metrics("mailer")], "127.0.0.1", 0, lambda: True) as port:
        yield port


def healthy(port: int) -> bool:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/healthz", timeout=SOON) as answer:
        return bool(answer.status == 200)


def descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


@pytest.mark.parametrize("request_bytes", [b"", b"GET /metrics HTTP/1.0\r\nX: "], ids=["silent", "half a request"])
def test_metrics_connections_are_bounded(port: int, request_bytes: bytes) -> None:
    before, threads = descriptors(), threading.active_count()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(300)]
        for client in clients:
            with contextlib.suppress(OSError):  # already disconnected
                client.sendall(request_bytes)
        assert healthy(port)
        until(lambda: descriptors() - before - len(clients) <= MAX_CONNECTIONS, "the oldest connections to close")
        until(lambda: threading.active_count() - threads <= MAX_CONNECTIONS, "their threads to exit")
        assert healthy(port)
    until(lambda: descriptors() <= before, "all connections to close")


WORKER = """
import resource, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
from politics import TokenWorker
from politics.cli import main

class Reader(TokenWorker):
    group, iteration_length, announce = "reader", 0.2, False
    def perform(self, term):
        with open(__file__) as itself, open(__file__) as again:
            print("read", flush=True)

if __name__ == "__main__":
    sys.argv = ["politics", "run", f"{__file__}:Reader", "--store", "memory://", "--metrics-port", "0"]
    main()
"""


def test_metrics_flood_does_not_starve_the_worker_of_descriptors(tmp_path: Path) -> None:
    program = tmp_path / "reader.py"
    program.write_text(WORKER)
    with running(sys.executable, program) as process, contextlib.ExitStack() as stack:
        found = re.search(r"metrics on port (\d+)", process.line("metrics on port"))
        assert found
        for _ in range(300):
            stack.enter_context(socket.create_connection(("127.0.0.1", int(found[1]))))
        assert healthy(int(found[1]))
        before = process.lines.count("read")
        until(lambda: process.lines.count("read") >= before + 3, "three more slots")
        assert not [line for line in process.lines if "failed" in line or "Too many" in line]


def test_idle_metrics_client_is_disconnected(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("politics.monitoring.metrics.server.IDLE_TIMEOUT_SECONDS", 0.1)
    with (
        serve([Metrics("mailer")], "127.0.0.1", 0, lambda: True) as port,
        socket.create_connection(("127.0.0.1", port)) as client,
    ):
        client.settimeout(SOON)
        assert client.recv(1) == b""


def test_metrics_server_does_not_spin_without_descriptors(port: int) -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with socket.socket() as client, contextlib.ExitStack() as stack:
        client.settimeout(SOON)
        resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors() + 10, limits[1]))
        try:
            with contextlib.suppress(OSError):
                while True:
                    stack.callback(os.close, os.dup(0))
            client.connect(("127.0.0.1", port))
            client.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
            started = time.process_time()
            threading.Event().wait(1.0)
            assert time.process_time() - started < 0.1
        finally:
            stack.close()
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert client.recv(100).startswith(b"HTTP/1.0 200")


def test_metrics_port_binds_only_the_given_address(port: int) -> None:
    with pytest.raises(ConnectionRefusedError), socket.create_connection(("127.0.0.2", port), timeout=SOON):
        pass
    with serve([Metrics("mailer")], "0.0.0.0", 0, lambda: True) as everywhere:
        socket.create_connection(("127.0.0.2", everywhere), timeout=SOON).close()


def test_connections_up_to_the_limit_all_get_a_response(port: int) -> None:
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", port)
        clients = [stack.enter_context(socket.create_connection(address, SOON)) for _ in range(MAX_CONNECTIONS)]
        for client in reversed(clients):  # once the newest has its response, all have been accepted
            client.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
            assert b" 200 " in client.recv(100)
