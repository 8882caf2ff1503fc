"""Discovery leaves the application's random numbers and signal handlers alone."""

import secrets
import socket
import sys
import threading
import time

import pytest

from discovery.addresses import source_address_for
from discovery.remote import Address, Client, Proxy, Server
from discovery.rings.space import RemoteEvents
from tests.support.alarms import Alarm, alarm_soon
from tests.support.processes import ROOT, run
from tests.support.waiting import DEADLINE

PUBLISHER = """
import random, sys
from discovery import Beacon
from discovery.beacon.dnssd import browse

state = random.getstate()
with Beacon(["127.0.0.1"]) as beacon:
    beacon.publish(sys.argv[1], "Shop", 8080)
    found = []
    while not found:
        found = browse(sys.argv[1], interfaces=["127.0.0.1"])
print(random.getstate() == state)
"""


def test_zeroconf_does_not_draw_from_the_applications_generator():
    """It needs a process in which we are the first to import zeroconf."""
    assert run(sys.executable, "-c", PUBLISHER, f"_t{secrets.token_hex(6)}._tcp", cwd=ROOT).strip() == "True"


def test_timeout_of_a_signal_handler_interrupts_a_remote_call():
    may_return = threading.Event()

    class Slow:
        def wait(self):
            may_return.wait(DEADLINE)

    with Server() as server, Client() as client:
        proxy = Proxy(client, Address.parse(server.serve(Slow())))
        with pytest.raises(Alarm), alarm_soon():
            proxy.wait()
        may_return.set()


def test_timeout_of_a_signal_handler_interrupts_the_wait_for_a_greeting():
    with socket.create_server(("127.0.0.1", 0)) as silent, Client() as client:
        proxy = Proxy(client, Address("id", *silent.getsockname()))
        with pytest.raises(Alarm), alarm_soon():
            proxy.wait()


def test_timeout_of_a_signal_handler_interrupts_the_search_for_a_route(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: time.sleep(DEADLINE))
    with pytest.raises(Alarm), alarm_soon():
        source_address_for("ring.example.com")


def test_timeout_of_a_signal_handler_interrupts_the_wait_for_an_event():
    may_yield = threading.Event()

    class Quiet:
        def events(self):
            may_yield.wait(DEADLINE)
            yield ["close", None]

    with Server() as server, Client() as client:
        events = RemoteEvents(Proxy(client, Address.parse(server.serve(Quiet()))).events())
        with pytest.raises(Alarm), alarm_soon():
            events.get()
        may_yield.set()
