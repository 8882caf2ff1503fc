"""What strangers can do with packets to the port of multicast DNS."""

import contextlib
import json
import secrets
import time

import pytest

from discovery import Beacon, Registry
from discovery.beacon.packet_filter import UNICAST_PACKETS_PER_SECOND
from tests.hosts.network import inside
from tests.support.commands import politics
from tests.support.packets import GROUP, sender
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.one_process("network")  # some flood it, and others ask who is there

LOOPBACK = ["127.0.0.1"]
ASKING = b"\0\0\0\1\0\0\0\0\0\0\x09_politics\x04_tcp\x05local\0\0\x0c\0\1"
"""A question of ordinary DNS for everything that is announced, after its number."""


def test_a_beacon_hears_only_the_networks_in_which_it_speaks() -> None:
    """Whoever is on the cable, whatever its address; nothing that was sent to an address, as from behind a router."""
    heard = json.loads(inside("tests.hosts.forged_packets"))
    near = ["10.77.0.1 to 224.0.0.251", "10.99.0.1 to 224.0.0.251", "the last"]
    assert heard == {"all": near, "10.77.0.2": near, "127.0.0.1": ["the last"]}


def test_unicast_replies_are_rate_limited() -> None:
    with Beacon(LOOPBACK, period=60.0) as beacon, sender(LOOPBACK[0]) as client:
        beacon.announce("flooded", {})
        until(lambda: beacon.heard)
        client.bind((LOOPBACK[0], 0))
        client.settimeout(0.001)
        started, replies = time.monotonic(), 0
        for number in range(1000):
            client.sendto(number.to_bytes(2) + ASKING, GROUP)
            with contextlib.suppress(TimeoutError):
                replies += b"flooded" in client.recv(9000)
        assert 0 < replies <= UNICAST_PACKETS_PER_SECOND * (1 + time.monotonic() - started)


class Greeter:
    def greet(self) -> str:
        return "hi"


@pytest.mark.parametrize("number", ["0", "1", "999999999999", "1" + "0" * 60])
def test_a_service_cannot_be_taken_over_for_good(number: str) -> None:
    """Who announces something else in its name is contradicted at once, however high the number of the forged state."""
    app = f"app{secrets.token_hex(6)}"
    with (
        Registry(app, interfaces=LOOPBACK, heartbeat=60.0) as owner,
        Registry(interfaces=LOOPBACK, heartbeat=60.0) as customer,
        Beacon(LOOPBACK, period=60.0) as stranger,
    ):
        owner.register("Greeter", Greeter())
        real = owner.services((app, None, None, None))
        customer.lookup(f"distributed://{app}/Greeter", timeout=DEADLINE)
        name = next(iter(owner._offering.announced))
        before = owner._offering.offers["Greeter"].revision
        forged = {"app": app, "name": "Greeter", "url": "remote://127.0.0.1:1/x", "n": number}
        refused = customer.refused
        stranger.announce("service", forged, name)
        if len(number) > 12:
            until(lambda: customer.refused > refused)
        else:
            until(lambda: owner._offering.offers["Greeter"].revision > before)
            until(lambda: customer._view.offers((app, None, None, None)) == [owner._offering.offers["Greeter"]])
        # A stranger says everything three times: after four seconds it has to be contradicted again.
        until(lambda: customer.services((app, None, None, None)) == owner.services((app, None, None, None)) == real)
        assert customer.lookup(f"distributed://{app}/Greeter", timeout=DEADLINE).greet() == "hi"


def test_a_signed_service_cannot_be_taken_over_at_all() -> None:
    """Nobody believes what is not signed, and a signed announcement of before does not undo what came after it."""
    app, secret = f"app{secrets.token_hex(6)}", "ours"
    with (
        Registry(app, interfaces=LOOPBACK, heartbeat=60.0, secret=secret) as owner,
        Registry(interfaces=LOOPBACK, heartbeat=60.0, secret=secret) as customer,
        Beacon(LOOPBACK, period=60.0) as stranger,
    ):
        owner.register("Greeter", Greeter())
        before = owner._offering.offers["Greeter"].properties(b"ours", time.time())
        name = next(iter(owner._offering.announced))
        with customer.borrow(f"distributed://{app}/Greeter", timeout=DEADLINE):
            lent = customer._view.offers((app, None, None, None))
            assert lent[0].on_loan
            refused = customer.refused
            forgery = stranger.announce("service", before | {"url": "remote://127.0.0.1:1/x"}, name)
            until(lambda: customer.refused > refused)
            seen = list[object]()
            stranger.browse("service", lambda _, sighting: seen.append(sighting.properties))
            forgery.update(before)
            until(lambda: before in seen)
            assert customer._view.offers((app, None, None, None)) == lent


BAD = [
    {"group": " "}, {"group": "x" * 100}, {"host": "[/x]"}, {"host": "[link=http://x]y[/link]"}, {"id": "[/x]"},
    {"pid": "9" * 99}, {"fence": "1" + "0" * 60}, {"fence": "nan"},
]  # fmt: skip


def test_no_announcement_ends_the_command_line(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member that no worker could be is nobody; the others are shown."""
    monkeypatch.setattr("politics.peers.peer.LISTEN", DEADLINE)  # a busy machine may hold up an answer for so long
    monkeypatch.setattr("politics.peers.peer.QUIET", 1.0)
    groups, member = {f"group {secrets.token_hex(6)}": bad for bad in BAD}, {"host": "web1", "pid": "1", "fence": "5"}
    with Beacon(LOOPBACK) as stranger:
        for group, bad in groups.items():
            good = member | {"group": group, "id": secrets.token_hex(16), "store": "memory:1"}
            stranger.announce("peer", good)
            stranger.announce("peer", good | bad)
        done = politics("status", "--json", "--store", "memory://", POLITICS_INTERFACES=LOOPBACK[0])
    assert done.status == 0, done.said
    rows = {row["group"]: row for row in json.loads(done.out)}
    for group, bad in groups.items():
        assert len(rows[group]["members"]) == 1, bad
        assert bad.get("group") not in rows
