"""Malformed announcements and responses from untrusted processes do not break a registry."""

import secrets
from collections.abc import Iterator
from typing import Any

import pytest

from discovery import Beacon, Registry, RingServer
from discovery.errors import BadAnnouncement, BadMessage, ServiceNotFound
from discovery.remote import Server, Stream
from tests.security.untrusted import OPTIONAL_KEY
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]


class Greeter:
    def greet(self) -> str:
        return "hi"


GOOD = {"app": "shop", "name": "Greeter", "url": "remote://127.0.0.1:1/x", "n": "0"}
BAD: list[dict[Any, Any]] = [
    {},
    {1: 2},
    GOOD | {"url": 7},
    GOOD | {"url": None},
    GOOD | {"url": "remote://nowhere"},
    GOOD | {"url": "x" * 300},
    GOOD | {"url": "\x1b]0;owned\x07"},
    GOOD | {"app": ["shop"]},
    GOOD | {"name": {"Greeter": 1}},
    GOOD | {"lender": 9},
    GOOD | {"lender": "remote://nowhere"},
    GOOD | {"text": [1]},
    GOOD | {"text": "two\nlines"},
    GOOD | {"n": "9" * 5000},
    GOOD | {"n": "first"},
    GOOD | {"n": "-1"},
    GOOD | {"n": "٣"},
    GOOD | {"n": "1" + "0" * 60},
    GOOD | {str(number): "x" * 200 for number in range(7)},
]


@pytest.fixture
def ring() -> Iterator[RingServer]:
    with RingServer(port=0, host="127.0.0.1", announce=False) as server:
        yield server


@pytest.mark.parametrize("secret", ["", "ours"])
def test_malformed_tuples_are_counted_and_ignored(
    ring: RingServer, secret: str, caplog: pytest.LogCaptureFixture
) -> None:
    for number, properties in enumerate(BAD):
        ring.space.write(("service", f"service-{number:016x}", properties))
    where = f"127.0.0.1:{ring.port}"
    with (
        Registry("shop", ring=where, interfaces=LOOPBACK, secret=secret) as shop,
        Registry(ring=where, interfaces=LOOPBACK, secret=secret) as customer,
    ):
        url = shop.register("Greeter", Greeter())
        assert customer.lookup(url, timeout=DEADLINE).greet() == "hi"
        assert customer.refused == len(BAD)
        assert 1 <= caplog.text.count("ignored an announcement") <= 2  # once for each registry
        assert [service.service for service in customer.services()] == ["Greeter"]
        with customer.borrow("Greeter") as greeter:
            assert greeter.greet() == "hi"
        with pytest.raises(ServiceNotFound):
            customer.find("Nobody", timeout=0)


def test_unprintable_announcements_are_neither_sent_nor_accepted() -> None:
    app = f"app{secrets.token_hex(6)}"
    with Registry(app, interfaces=LOOPBACK) as registry, Beacon(LOOPBACK) as untrusted:
        with pytest.raises(BadAnnouncement, match="text"):
            registry.register("Greeter", Greeter(), description="\x1b[2J")
        refused = registry.refused
        untrusted.announce("service", GOOD | {"app": app, "text": "\x1b[2J"})
        until(lambda: registry.refused > refused)
        assert registry.services((app, None, None, None)) == []


class MalformedLender:
    """A lender that returns a malformed loan."""

    def __init__(self, batch: list[Any]) -> None:
        self.batch = batch

    def request(self, *_: object) -> Stream:
        return FixedStream(self.batch)


class FixedStream(Stream):
    def __init__(self, batch: list[Any]) -> None:
        self.batch = batch

    def next_batch(self) -> list[Any]:
        return self.batch

    def cancel(self) -> None:
        pass


@pytest.mark.parametrize("batch", [[], [1, "x"], ["remote://127.0.0.1:1/x"]])
def test_malformed_loan_response_raises_bad_message(ring: RingServer, batch: list[Any]) -> None:
    with Server("127.0.0.1") as lender:
        offer = GOOD | {"lender": lender.serve(MalformedLender(batch))}
        ring.space.write(("service", f"service-{0:016x}", offer))
        with (
            Registry(ring=f"127.0.0.1:{ring.port}", interfaces=LOOPBACK, shared_key=OPTIONAL_KEY) as customer,
            pytest.raises(BadMessage, match="loan"),
            customer.borrow("Greeter", timeout=DEADLINE),
        ):
            pass
