"""The registry browses and publishes standard DNS-SD services, against real python-zeroconf on loopback."""

import json
import os
import queue
import socket

import pytest
from zeroconf import ServiceBrowser, ServiceInfo, ServiceStateChange, Zeroconf

from discovery import Registry
from discovery.errors import BadAnnouncement, ServiceNotFound
from tests.support.commands import politics
from tests.support.processes import python
from tests.support.waiting import DEADLINE, until

pytestmark = [pytest.mark.entry_point, pytest.mark.xdist_group("network")]

HTTP = "_http._tcp.local."
SIGNALED_WHILE_CLOSING = """
import signal, sys
from discovery import Registry
from discovery.beacon.engine import Engine
def stop(*_):
    registry.close()
    print("the handler has returned")
def close_after_a_signal(engine, close=Engine.close):
    signal.raise_signal(signal.SIGTERM)
    close(engine)
signal.signal(signal.SIGTERM, stop)
Engine.close = close_after_a_signal
with Registry("shop", store=sys.argv[1], interfaces=["127.0.0.1"]) as registry:
    registry.register("Wiki", url="http://localhost:8080", service_type="_wiki._tcp")
"""


@pytest.fixture
def zeroconf():
    with Zeroconf(interfaces=["127.0.0.1"]) as instance:
        yield instance


@pytest.fixture
def registry():
    with Registry(f"shop{os.urandom(4).hex()}", interfaces=["127.0.0.1"]) as instance:
        yield instance


@pytest.mark.multicast
def test_foreign_service_is_listed_but_never_resolves(zeroconf, registry):
    name = f"Printer{os.urandom(4).hex()}"  # other tests, and the host itself, may publish services too
    printer = ServiceInfo(
        HTTP,
        f"{name}.{HTTP}",
        631,
        properties={"path": "/\x1b"},
        server="printer.local.",
        parsed_addresses=["192.0.2.9"],
    )
    zeroconf.register_service(printer, cooperating_responders=True)
    (found,) = until(lambda: [service for service in registry.browse("_http._tcp") if service.name == name])
    assert (found.addresses, found.port, found.properties) == (("192.0.2.9",), 631, {"path": "/\x1b"})
    with pytest.raises(ServiceNotFound):
        registry.find(name, timeout=0)

    command = ("services", "--type", "_http._tcp", "--interface", "127.0.0.1")
    (row,) = until(lambda: [row for row in json.loads(politics(*command, "--json").out) if row["name"] == name])
    assert (row["addresses"], row["port"], row["properties"]) == (["192.0.2.9"], 631, {"path": "/\x1b"})
    shown = until(lambda: text if name in (text := politics(*command).out) else None)
    assert "192.0.2.9:631" in shown
    assert "\x1b" not in shown


@pytest.mark.multicast
@pytest.mark.parametrize(
    ("url", "address", "port", "end"),
    [
        ("https://192.0.2.7/wiki", "192.0.2.7", 443, lambda registry: registry.unregister("Wiki")),
        ("http://localhost:8080/wiki", "127.0.0.1", 8080, Registry.close),
    ],
)
def test_url_service_is_published_until_withdrawn(zeroconf, registry, url, address, port, end):
    changes = queue.SimpleQueue()

    def record(name, state_change, **_):
        if state_change is not ServiceStateChange.Updated:
            changes.put((state_change, name))

    ServiceBrowser(zeroconf, HTTP, handlers=[record])
    assert registry.lookup(registry.register("Wiki", url=url, service_type="_http._tcp")) == url
    change, name = changes.get(timeout=DEADLINE)
    info = until(lambda: zeroconf.get_service_info(HTTP, name))
    assert change is ServiceStateChange.Added
    assert (info.parsed_addresses(), info.port, info.decoded_properties) == ([address], port, {"path": "/wiki"})
    end(registry)
    assert changes.get(timeout=DEADLINE) == (ServiceStateChange.Removed, name)


@pytest.mark.multicast
def test_signal_handler_can_close_a_registry_that_is_sending_its_goodbyes(tmp_path):
    with python(SIGNALED_WHILE_CLOSING, f"sqlite:///{tmp_path}/registry.db") as process:
        status, output = process.result()
    assert (status, output.count("the handler has returned")) == (0, 1), output


@pytest.mark.multicast
def test_name_does_not_depend_on_the_process_and_a_second_provider_gets_another(registry):
    def names():
        return {service.port: service.name for service in registry.browse("_http._tcp") if name in service.name}

    name = f"Wiki{os.urandom(4).hex()}"
    registry.register(name, url="http://localhost:8080", service_type="_http._tcp", shared=True)
    assert until(names) == {8080: f"{name} on {socket.gethostname().partition('.')[0][:24]}"}
    with Registry(registry.app, interfaces=["127.0.0.1"]) as second:
        second.register(name, url="http://localhost:8081", service_type="_http._tcp", shared=True)
        until(lambda: len(set(names().values())) == 2)


@pytest.mark.parametrize(
    ("url", "service_type"),
    [
        ("http://localhost", "http"),
        ("redis://localhost", "_redis._tcp"),
        (f"http://localhost/{'x' * 260}", "_http._tcp"),
    ],
)
def test_unpublishable_service_is_not_registered(registry, url, service_type):
    with pytest.raises(BadAnnouncement):
        registry.register("Wiki", url=url, service_type=service_type, shared=True)
    assert registry.services((registry.app, None, None, None)) == []


@pytest.mark.parametrize("subtype", ["_universal._sub._ipp._tcp", "Color._SUB._ipp._tcp.local."])
def test_subtype_is_unsupported_and_the_error_names_its_type(registry, subtype):
    with pytest.raises(BadAnnouncement, match=r"subtype.*'_ipp\._tcp'"):
        registry.browse(subtype)
    with pytest.raises(BadAnnouncement, match="subtype"):
        registry.register("Printer", url="http://localhost:631", service_type=subtype)
    with pytest.raises(BadAnnouncement, match="Invalid"):
        registry.browse("_universal._sub.ipp")


@pytest.mark.parametrize("options", [["http"], ["_http._tcp", "--watch"], ["_http._tcp", "--store", "memory://"]])
def test_services_type_rejects_bad_usage(options):
    assert politics("services", "--type", *options).status == 2
