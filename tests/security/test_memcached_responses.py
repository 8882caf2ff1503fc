"""Endless, trickled and oversized responses from a fake memcached."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from election import Register, StoreUnavailable, open_register
from election.stores.memcached.register import MemcachedRegister
from politics.ops.doctor import probe
from tests.support.servers.memcached import Memcached
from tests.support.waiting import SOON

CHUNK_BYTES = 1 << 16


class FakeMemcached:
    """A server that responds with `begin`, and then repeats `piece` forever."""

    def __init__(self, begin: bytes, piece: bytes, pause: float) -> None:
        self.begin, self.piece, self.pause = begin, piece, pause
        self.sent, self.over = 0, threading.Event()
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port = self._server.getsockname()[1]
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._server.accept()
                self._threads.append(threading.Thread(target=self._answer, args=(connection,), daemon=True))
                self._threads[-1].start()

    def _answer(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            connection.settimeout(SOON)
            connection.recv(CHUNK_BYTES)
            connection.sendall(self.begin)
            while not self.over.wait(self.pause):
                connection.sendall(self.piece)
                self.sent += len(self.piece)

    def close(self) -> None:
        self.over.set()
        self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()
        for thread in self._threads:
            thread.join(SOON)


RESPONSES = {
    "endless line": (b"STORED", b"1" * CHUNK_BYTES, 0.0),
    "endless value": (b"VALUE politics:a 0 99999999999 1\r\n", b"x" * CHUNK_BYTES, 0.0),
    "endless list": (b"", b"STAT evictions 0\r\n" * 3000, 0.0),
    "byte by byte": (b"", b"1", 0.02),
    "a list line by line": (b"", b"STAT uptime 9\r\n", 0.02),
    "a value byte by byte": (b"VALUE politics:a 0 1000 1\r\n", b"1", 0.02),
}


@pytest.fixture(params=RESPONSES.values(), ids=RESPONSES)
def fake_memcached(request: pytest.FixtureRequest) -> Iterator[FakeMemcached]:
    with contextlib.closing(FakeMemcached(*request.param)) as fake_memcached:
        yield fake_memcached


CALLS: dict[str, Callable[[Register], object]] = {
    "read": lambda register: register.read("a"),
    "versions": lambda register: register.versions(["a", "b"]),
    "swap": lambda register: register.swap("a", b"", None),
    "remembers": lambda register: register.remembers(10),
    "identity": lambda register: register.identity(),
}


def test_endless_response_times_out(fake_memcached: FakeMemcached) -> None:
    with contextlib.closing(open_register(f"memcached://127.0.0.1:{fake_memcached.port}?timeout=0.2")) as register:
        for call in CALLS.values():
            started = time.monotonic()
            with contextlib.suppress(StoreUnavailable):
                assert call(register) is False, "only remembers() may return, and only False"
            assert time.monotonic() - started < SOON
    # The allowance covers the socket buffers of each call.
    assert fake_memcached.sent < len(CALLS) * 16 * 1024 * 1024


def test_doctor_survives_an_endless_response(fake_memcached: FakeMemcached, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "RESPONSE_TIMEOUT_SECONDS", 0.2)
    started = time.monotonic()
    found = probe.measure_memcached(MemcachedRegister("127.0.0.1", fake_memcached.port, 0.2), 0.1, threading.Event())
    assert time.monotonic() - started < 2 * SOON
    assert not found.stats
    assert found.error or found.commands


def test_oversized_lease_can_be_read_and_replaced(memcached: Memcached) -> None:
    with contextlib.closing(open_register(f"{memcached.url}?timeout=10")) as register:
        version = register.swap("large", b"x" * (1024 * 1024 - 500), None)
        cell = register.read("large")
        assert cell is not None
        assert cell.version == version
        assert register.swap("large", b"small", version) is not None


@pytest.mark.parametrize("value", [b"", b"\xff\0", b"[/x] \x1b[31m", b"x" * 1_000_000])
def test_any_stored_identity_maps_to_a_short_stable_name(own_memcached: Memcached, value: bytes) -> None:
    with socket.create_connection((own_memcached.host, own_memcached.port), timeout=SOON) as connection:
        connection.sendall(b"set politics-identity 0 0 %d\r\n%b\r\n" % (len(value), value))
        assert connection.recv(100) == b"STORED\r\n"
    names = set()
    for _ in range(2):
        with contextlib.closing(open_register(f"{own_memcached.url}?timeout=10")) as register:
            names.add(register.identity())
    (name,) = names
    assert name.removeprefix("memcached:").isalnum()
    assert len(name) == len("memcached:") + 32
