"""How offers travel between processes: the `Transport` port, and its adapter for multicast.

`ring_transport.py` has the adapter for rings, and `store_transport.py` that for stores.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address
from typing import Protocol

from discovery.addresses import is_ip_address
from discovery.beacon import Announcement, Beacon, Change, Sighting
from discovery.errors import MulticastUnavailable
from discovery.registry.offer import ANNOUNCEMENT_KIND, remote_address
from discovery.remote.listener import RareWarnings

Properties = Mapping[str, str]
Heard = Callable[..., object]
"""Takes in an announcement: its name, its properties (None if it is gone), and the address from which it came. The
address is left out if a ring or a store has passed it on. It must not block."""


_warn = RareWarnings(logging.getLogger("discovery"))


def is_for_others(properties: Properties, place: Sequence[str]) -> bool:
    """Return whether to announce an offer in a ring or a store on these hosts, which others use, too.

    It is not if they may be on other machines, and this one is called at 127.0.0.1 alone. The registry announces the
    offer again when this machine gets a network.
    """
    lender = remote_address(properties["lender"])
    if lender is None or not _is_loopback(lender.host) or all(map(_is_loopback, place)):
        return True
    _warn("loopback", "%s is not announced until this machine has an address that others can call", properties["name"])
    return False


def _is_loopback(host: str) -> bool:
    return ip_address(host).is_loopback if is_ip_address(host) else host == "localhost"


class Transport(Protocol):
    """Announces offers, and passes on the announcements of others, from `start` to `close`. For any thread."""

    @property
    def where(self) -> str:
        """The network, the ring or the store, for messages."""

    @property
    def hosts(self) -> Sequence[str]:
        """The hosts of the ring or the store, which all its users reach."""

    @property
    def heard(self) -> int:
        """How many announcements of any kind are heard. The more there are, the longer others take to answer."""

    def start(self) -> None:
        """Begin to listen. Raises `MulticastUnavailable`. A ring or a store may come later."""

    def settle(self) -> None:
        """Return when others can hear what is announced here, and what they have announced is heard.

        Multicast cannot tell, and a ring neither: they return at once.
        """

    def publish(self, name: str, properties: Properties) -> None:
        """Announce something under a name, or replace what was announced under it. Return at once.

        Raises:
            BadAnnouncement: the properties cannot be sent.
        """

    def withdraw(self, name: str) -> None:
        """Withdraw an announcement. Return at once."""

    def suspect(self, name: str) -> None:
        """Forget an announcement until it is heard again, because a call to its provider has failed."""

    def close(self) -> None:
        """Withdraw everything, and stop."""


class MulticastTransport:
    """Offers as announcements of a beacon."""

    hosts = ()

    def __init__(self, interfaces: Sequence[str] | None, heard: Heard, heartbeat: float) -> None:
        self._network = "the local network" if interfaces is None else f"the network of {', '.join(interfaces)}"
        self._beacon, self._tell = Beacon(interfaces, period=heartbeat), heard
        self._announced: dict[str, Announcement] = {}

    def start(self) -> None:
        try:
            self._beacon.start().browse(ANNOUNCEMENT_KIND, self._on_change)
        except MulticastUnavailable as exc:
            raise MulticastUnavailable(
                f"{exc}; where multicast does not reach, name the store that keeps your leases: Registry(store='…'). "
                "Without one, run `politics ring` on a host that all can reach, and name it: Registry(ring='host:port')"
            ) from exc

    @property
    def where(self) -> str:
        silent = ", where nobody is heard: name the store if it has the services, or ask `politics doctor`"
        return self._network + ("" if self.heard else silent)

    @property
    def heard(self) -> int:
        return self._beacon.heard

    def settle(self) -> None:
        pass

    def publish(self, name: str, properties: Properties) -> None:
        if name in self._announced:
            self._announced[name].update(properties)
        else:
            address = remote_address(properties["url"]) or remote_address(properties["lender"])
            port = address.port if address else 0
            subject = properties["name"]
            self._announced[name] = self._beacon.announce(
                ANNOUNCEMENT_KIND, properties, name, subject=subject, port=port
            )

    def withdraw(self, name: str) -> None:
        self._announced.pop(name).withdraw()

    def suspect(self, name: str) -> None:
        self._beacon.suspect(name)

    def close(self) -> None:
        self._beacon.close()

    def _on_change(self, change: Change, sighting: Sighting) -> None:
        self._tell(sighting.name, None if change == "removed" else sighting.properties, sighting.source)
