"""The lifetime of a callback that is passed by reference."""

import math

import pytest

from discovery.errors import NoSuchObject
from discovery.remote import Client, Server, by_reference
from election.testing import FakeClock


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
