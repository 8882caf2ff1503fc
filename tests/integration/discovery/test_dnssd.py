"""Beacons and standard DNS-SD clients, over real multicast on loopback."""

import asyncio
import secrets
import sys
import threading

import pytest
from zeroconf import DNSIncoming, DNSOutgoing, DNSQuestion, DNSQuestionType, ServiceBrowser, ServiceInfo, Zeroconf

from discovery import Beacon
from discovery.beacon.dnssd import DnsSdService, browse
from discovery.beacon.loop import BeaconLoop
from discovery.beacon.packet_filter import FilteredTransport
from discovery.errors import BadAnnouncement, MulticastUnavailable
from tests.support.packets import GROUP, sender
from tests.support.processes import running
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]


@pytest.fixture
def type_():
    """A unique service type, because all tests on a host share its loopback."""
    return f"_t{secrets.token_hex(6)}._tcp"


@pytest.fixture
def sent_ttls(type_, monkeypatch):
    """The TTL of each pointer record that a beacon sends for `type_`. A goodbye has a TTL of 0."""
    ttls = []
    send = FilteredTransport.sendto

    def record(transport, data, *address):
        send(transport, data, *address)
        ttls.extend(answer.ttl for answer in DNSIncoming(data).answers() if answer.name == f"{type_}.local.")

    monkeypatch.setattr(FilteredTransport, "sendto", record)
    return ttls


def listed(zeroconf, type_):
    """Return a live set of the names that a python-zeroconf browser lists."""
    names = set()

    def on_change(name, state_change, **_):
        {"Added": names.add, "Removed": names.discard}.get(state_change.name, str)(name)

    ServiceBrowser(zeroconf, f"{type_}.local.", handlers=[on_change], question_type=DNSQuestionType.QM)
    return names


def test_browse_resolves_a_foreign_service(type_):
    name, text = f"Printer.{type_}.local.", {"rp": "ipp/print", "color": None}
    info = ServiceInfo(f"{type_}.local.", name, 631, properties=text, server="p.local.", addresses=["192.0.2.7"])
    with Zeroconf(LOOPBACK) as zeroconf:
        zeroconf.register_service(info, cooperating_responders=True)
        found = until(lambda: browse(type_, interfaces=LOOPBACK))
    assert found == [DnsSdService("Printer", type_, "p.local", ("192.0.2.7",), 631, text)]


@pytest.mark.parametrize(("addresses", "properties"), [([], {"path": "/"}), (["192.0.2.7"], {})])
def test_published_service_is_listed_until_it_is_withdrawn(type_, addresses, properties):
    with Zeroconf(LOOPBACK) as zeroconf, Beacon(LOOPBACK) as beacon:
        names = listed(zeroconf, type_)
        announcement = beacon.publish(type_, "Shop", 8080, properties, addresses=addresses)
        (name,) = until(names.copy)
        info = zeroconf.get_service_info(f"{type_}.local.", name, DEADLINE * 1000, DNSQuestionType.QM)
        assert (info.parsed_addresses(), info.port) == (addresses or LOOPBACK, 8080)
        assert info.text == (b"\x06path=/" if properties else b"\0")
        announcement.withdraw()
        until(lambda: not names)


def test_close_sends_the_goodbye_of_a_withdrawal_that_has_just_left_the_queue(type_, sent_ttls, monkeypatch):
    dequeued, closing = threading.Event(), threading.Event()
    with Beacon(LOOPBACK) as beacon:
        announcement = beacon.publish(type_, "Shop", 8080)
        until(lambda: sent_ttls)
        network, loop = beacon._engine.network, beacon._engine.loop
        withdraw, call_soon_threadsafe = network.withdraw, loop.call_soon_threadsafe

        def withdraw_after_close(key):
            dequeued.set()
            closing.wait(DEADLINE)
            withdraw(key)

        def report_close(*call, **options):
            call_soon_threadsafe(*call, **options)
            closing.set()

        monkeypatch.setattr(network, "withdraw", withdraw_after_close)
        announcement.withdraw()
        assert dequeued.wait(DEADLINE)
        monkeypatch.setattr(loop, "call_soon_threadsafe", report_close)
    assert sent_ttls[-1] == 0


def test_close_repeats_the_goodbye_of_a_recent_withdrawal(type_, sent_ttls):
    with Beacon(LOOPBACK) as beacon:
        announcement = beacon.publish(type_, "Shop", 8080)
        until(lambda: sent_ttls)
        announcement.withdraw()
        until(lambda: 0 in sent_ttls)
    assert sent_ttls.count(0) >= 2


def test_one_of_two_services_with_the_same_name_is_renamed(type_):
    with Zeroconf(LOOPBACK) as zeroconf, Beacon(LOOPBACK) as first, Beacon(LOOPBACK) as second:
        names = listed(zeroconf, type_)
        first.publish(type_, "Shop", 1)
        second.publish(type_, "Shop", 2)
        until(lambda: len(names) == 2)
        until(lambda: sorted(service.port for service in browse(type_, 0.5, LOOPBACK)) == [1, 2])


def test_one_shot_query_gets_a_unicast_reply_unless_its_opcode_is_set(type_):
    def query(flags, number):
        out = DNSOutgoing(flags, multicast=False, id_=number)
        out.add_question(DNSQuestion(f"{type_}.local.", 12, 1))
        return out.packets()[0]

    with Beacon(LOOPBACK) as beacon, sender() as client:
        beacon.publish(type_, "Shop", 8080)
        until(lambda: browse(type_, 0.5, LOOPBACK))
        client.settimeout(DEADLINE)
        client.sendto(query(0x2800, 1), GROUP)
        client.sendto(query(0, 2), GROUP)
        assert DNSIncoming(client.recv(9000)).id == 2


@pytest.mark.parametrize(
    "bad", [{"type_": "http"}, {"type_": "_politics._tcp"}, {"port": 70000}, {"addresses": ["www.example.com"]}]
)
def test_publish_rejects_invalid_arguments(bad):
    with pytest.raises(BadAnnouncement):
        Beacon(LOOPBACK).publish(**{"type_": "_http._tcp", "name": "Shop", "port": 80} | bad)


def test_beacon_does_not_start_without_the_packet_filter(monkeypatch):
    monkeypatch.setattr(BeaconLoop, "create_datagram_endpoint", asyncio.SelectorEventLoop.create_datagram_endpoint)
    with pytest.raises(MulticastUnavailable, match="filter"):
        Beacon(LOOPBACK).start()


def test_lock_command_does_not_load_zeroconf(old_store):
    command = ("-X", "importtime", "-m", "politics", "lock", "light", "--store", old_store, "--", "true")
    with running(sys.executable, *command) as process:
        status, output = process.result()
    assert (status, "election.locks" in output, "zeroconf" in output) == (0, True, False)
