"""A flooded ring stays readable."""

import contextlib
import secrets
from collections.abc import Iterator

import pytest

from discovery import Registry, RingFinger, RingServer
from discovery.errors import CannotTravel
from discovery.registry.offer import ANNOUNCEMENT_KIND
from discovery.rings import RemoteSpace
from tests.support.waiting import DEADLINE

MAX_MESSAGE_BYTES = 64 * 1024
"""A low message size limit, so that small payloads exceed it."""


@pytest.fixture
def server() -> Iterator[RingServer]:
    with RingServer(port=0, host="127.0.0.1", announce=False, max_message=MAX_MESSAGE_BYTES) as server:
        yield server


@pytest.fixture
def ring(server: RingServer) -> Iterator[RemoteSpace]:
    finger = RingFinger([f"127.0.0.1:{server.port}"])
    ring = finger.lookup_ring_any()
    yield ring
    ring._client.close()


def test_large_read_all_is_paged(server: RingServer, ring: RemoteSpace) -> None:
    tuples = [("job", number, "x" * (10 if number % 100 else MAX_MESSAGE_BYTES // 2)) for number in range(3000)]
    for one in tuples:
        server.space.write(one)
    assert ring.read_all(("job", int, str)) == tuples
    assert ring.read_all(("job", int, str), 1500) == tuples[:1500]
    assert server.space.read_all(("job", int, str), 3) == tuples[:3]


def test_unsendable_tuple_raises_or_is_skipped(server: RingServer, ring: RemoteSpace) -> None:
    for fields in [("a", "first"), ("a", "x" * MAX_MESSAGE_BYTES), ("a", lambda: None), ("a", "last")]:
        server.space.write(fields)
    with pytest.raises(CannotTravel):
        ring.read_all(("a", None))
    assert ring.read_all(("a", None), skip=True) == [("a", "first"), ("a", "last")]


def test_large_event_backlog_is_paged(server: RingServer, ring: RemoteSpace) -> None:
    with contextlib.closing(ring.notify("write", ("job", int, str))._stream) as stream:
        for number in range(100):
            server.space.write(("job", number, "x" * (MAX_MESSAGE_BYTES // 10)))
        received: list[int] = []
        while len(received) < 100:
            received += [event[1][1] for event in stream.next_batch(DEADLINE)]
    assert received == list(range(100))


def test_junk_announcements_do_not_hide_real_services(server: RingServer) -> None:
    app = f"app{secrets.token_hex(6)}"
    address = f"127.0.0.1:{server.port}"
    server.space.write((ANNOUNCEMENT_KIND, "service-endless", {"app": "x" * MAX_MESSAGE_BYTES}))
    for number in range(1000):
        server.space.write((ANNOUNCEMENT_KIND, f"service-{number:016}", {"app": "x" * 250}))
    with Registry(app, interfaces=["127.0.0.1"], ring=address) as owner:
        owner.register("Greeter", url="http://x", shared=True)
        with Registry(interfaces=["127.0.0.1"], ring=address) as newcomer:
            assert newcomer.lookup(f"distributed://{app}/Greeter", timeout=DEADLINE) == "http://x"
