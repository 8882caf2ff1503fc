"""The lifetime of a callback that is passed by reference."""

import functools
import math
import sqlite3

import pytest

from discovery.errors import CannotTravel, NoSuchObject
from discovery.remote import Client, Server, by_reference
from discovery.rings import RingFinger
from election.testing import FakeClock
from tests.support.processes import free_port, python
from tests.support.waiting import DEADLINE, until


@by_reference
class Listener:
    def notify(self) -> str:
        return "heard"


def send(listener: Listener, server: Server) -> str:
    """Return the address that a provider would receive for an argument."""
    with Client(server=lambda: server) as client:
        return str(client.refer(listener))


def notify(address: str) -> str:
    with Client() as client:
        return str(client.proxy(address).notify())


@pytest.mark.parametrize("is_swept", [False, True])
def test_subscriber_logs_a_missed_call_but_not_the_expiry(own_log, is_swept):
    clock = FakeClock()
    with Server("127.0.0.1", clock=clock.now) as server:
        address = send(Listener(), server)
        clock.advance(601)
        if is_swept:
            server._table.drop_expired()
        assert "Listener" not in own_log.text
        with pytest.raises(NoSuchObject):
            notify(address)
    (record,) = [record for record in own_log.records if "Listener" in record.message]
    assert record.levelname == "WARNING"
    assert "keep=" in record.message


def test_sending_a_callback_again_counts_as_a_use():
    clock = FakeClock()
    listener = Listener()
    with Server("127.0.0.1", clock=clock.now) as server:
        address = send(listener, server)
        clock.advance(599)
        send(listener, server)
        clock.advance(599)
        assert notify(address) == "heard"


@pytest.mark.parametrize(("keep", "is_served"), [(math.inf, False), (600, True)])
def test_callback_can_be_kept(keep, is_served):
    clock = FakeClock()
    listener = Listener()
    with Server("127.0.0.1", clock=clock.now, keep=keep) as server:
        if is_served:
            server.serve(listener)
        address = send(listener, server)
        clock.advance(10**8)
        assert notify(address) == "heard"


def test_keep_applies_to_an_object_that_another_server_has_lent():
    clock = FakeClock()
    listener = Listener()
    with Server("127.0.0.1", clock=clock.now) as first, Server("127.0.0.1", clock=clock.now) as second:
        first.lend(listener)
        address = str(second.lend(listener, keep=3600))
        clock.advance(3599)
        assert notify(address) == "heard"
        clock.advance(601)
        with pytest.raises(NoSuchObject):
            notify(address)


class Doubler:
    @by_reference
    def double(self, number):
        return 2 * number


@pytest.mark.parametrize(
    "function",
    [
        by_reference(lambda number: 2 * number),
        by_reference(functools.partial(int.__mul__, 2)),
        functools.cache(by_reference(lambda number: 2 * number)),
        Doubler().double,
    ],
    ids=["function", "partial", "wrapped", "method"],
)
def test_function_can_be_passed_by_reference(function):
    with Server("127.0.0.1") as server, Client() as client:
        assert client.proxy(send(function, server))(21) == 42


def test_factory_of_a_marked_class_is_not_exposed():
    @functools.wraps(Listener)
    def factory():
        return Listener()

    with Server("127.0.0.1") as server, Client(server=lambda: server) as client, pytest.raises(CannotTravel):
        client.proxy(server.serve([])).append(factory)


RING_ON_A_FAKE_CLOCK = """
import sys, threading
from discovery import RingServer, Server, TupleSpace

now = 0
space = TupleSpace(lambda: now, background=False)

def advance(seconds):
    global now
    now += seconds
    space.sweep()

with RingServer(space, port=int(sys.argv[1]), host="127.0.0.1", announce=False), Server("127.0.0.1") as server:
    print(server.serve(advance), flush=True)
    threading.Event().wait()
"""


@pytest.mark.parametrize("take", ["taking", "taking_all"])
def test_renewer_outlives_a_long_take_without_being_asked(take):
    asked = []

    class Renewer:
        def renew(self):
            asked.append(True)
            return 30

    clock = FakeClock()
    port = free_port()
    with (
        python(RING_ON_A_FAKE_CLOCK, str(port)) as process,
        Server("127.0.0.1", clock=clock.now, keep=1) as server,
        Client(server=lambda: server) as client,
    ):
        advance_ring = client.proxy(process.line("remote://"))
        ring = RingFinger(["127.0.0.1"], port, client=client).lookup_ring_any(DEADLINE)
        entry = ring.write(("job",), Renewer())
        request = getattr(ring, take)(("job",))
        request.result()
        for _ in range(40):
            clock.advance(30)
            advance_ring(30)
        ring.write_all([("expired",)] * 200, 0)  # makes the ring prune its entries
        assert len(asked) == 1

        request.cancel()

        def is_back():
            advance_ring(0)
            return ring.read_all(("job",))

        until(is_back)
        assert len(asked) == 2
        assert entry.cancel()


def test_built_in_class_is_refused_with_an_alternative():
    with pytest.raises(TypeError, match="plain data"):
        by_reference(sqlite3.Cursor)
