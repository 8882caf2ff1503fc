"""The announcement of a service: its properties, its signature, and whether to believe it. The time is an argument."""

from __future__ import annotations

import functools
import hashlib
import hmac
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import NamedTuple

from discovery.addresses import Interface, to_call
from discovery.beacon import MAX_SIZE, pack
from discovery.errors import BadAddress, BadAnnouncement, BadURL
from discovery.registry import url
from discovery.remote.address import SCHEME, Address

ANNOUNCEMENT_KIND = "service"
"""The kind of these announcements."""
SKEW = 300.0
"""The most seconds between the time in a signature and our wall clock. So clocks may differ by that much."""
MORE = 5
"""The most addresses of a provider in an announcement, beside the one in its url."""
RESERVED = 80
"""Bytes of an announcement that these addresses leave free for the signature."""
RESIGN = 60.0
"""Seconds after which an announcement is signed again, with the present time."""


class Service(NamedTuple):
    """A service, as `Registry.services` lists it. The template of `Registry.watch` matches these four fields."""

    app: str
    service: str
    url: str
    description: str


@dataclass(frozen=True)
class Offer:
    """A service that one provider offers.

    Attributes:
        name: the name of the announcement.
        service: the service.
        lender: the address of the provider's `LoanQueue`.
        hosts: under which others reach that server, the most likely one first.
        on_loan: whether somebody has borrowed the service.
        revision: the number of the change, which the provider counts.
        unique: the provider registered without `shared`. Older releases do not announce this.
    """

    name: str
    service: Service
    lender: str
    on_loan: bool = False
    revision: int = 0
    hosts: tuple[str, ...] = field(default=(), compare=False)
    unique: bool = False

    @property
    def server(self) -> tuple[str, int] | None:
        """The host and the port of the provider; None if neither the service nor the lender can be called."""
        address = remote_address(self.service.url) or remote_address(self.lender)
        return address[1:] if address is not None else None

    def seen(self, source: str, own: Sequence[Interface], ways: Sequence[str]) -> Offer | None:
        """Return this offer with the addresses at which to call its provider, see `to_call`; None if there are none."""
        if not self.hosts:
            return self
        hosts = to_call(self.hosts, source, own, ways)
        return replace(self.at(hosts[0]), hosts=tuple(hosts)) if hosts else None

    def at(self, host: str) -> Offer:
        """Return this offer with another host of its provider."""
        lender, address = remote_address(self.lender), remote_address(self.service.url)
        if lender is None or lender.host == host:
            return self
        service = self.service
        if address is not None and address[1:] == lender[1:]:  # otherwise it is somebody else's object
            service = service._replace(url=str(address._replace(host=host)))
        return replace(self, lender=str(lender._replace(host=host)), service=service)

    def has_owner(self, other: Offer) -> bool:
        """Return whether both offers are of one registry, whose machine may have another address by now."""
        return self.lender.rpartition("/")[2] == other.lender.rpartition("/")[2]

    @property
    def places(self) -> list[tuple[str, int]]:
        """The hosts and the port at which to call the provider, the most likely one first."""
        lender = remote_address(self.lender)
        return [(host, lender.port) for host in self.hosts] if lender else []

    def changed(self, on_loan: bool) -> Offer:
        """Return the next revision of this offer."""
        return replace(self, on_loan=on_loan, revision=self.revision + 1)

    def forges(self, mine: Offer) -> bool:
        """Return whether somebody else announced this under the name of our offer `mine`.

        An older revision of the same service is no forgery: it may be an announcement of ours that was under way.
        """
        same = (self.service, self.lender) == (mine.service, mine.lender)
        return not same or self.revision > mine.revision or (self.revision == mine.revision and self != mine)

    def properties(self, secret: bytes, now: float) -> dict[str, str]:
        """Return the properties to announce. If there is a `secret`, sign them with the time `now` of the wall clock.

        Raises:
            BadAnnouncement: a text cannot be printed. Others would ignore such an announcement.
        """
        app, service, where, description = self.service
        found = {"app": app, "name": service, "url": where, "lender": self.lender, "n": str(self.revision)}
        found |= {"loan": "1"} if self.on_loan else {}
        found |= {"unique": "1"} if self.unique else {}
        found |= {"text": description} if description else {}
        more = ",".join(self.hosts[1 : 1 + MORE])
        if more and len(pack(found)) + len(more) < MAX_SIZE - RESERVED:
            found["at"] = more
        if secret:
            found["time"] = str(int(now))
            found["mac"] = _signature(secret, self.name, found)
        _refuse_unprintable(found)
        return found


class Refused(Exception):
    """An announcement is not believed. The message says why."""


def parse(name: str, properties: Mapping[str, str], secret: bytes, now: float) -> Offer:
    """Return the offer in an announcement.

    Raises:
        Refused: the announcement is malformed, or not signed with our `secret` at about the time `now`.
    """
    try:
        pack(properties)  # strangers can write things into a ring that a beacon would refuse to send
        _refuse_unprintable(properties)
        if secret:
            _verify(name, properties, secret, now)
        service = Service(
            url.name(properties["app"], "an app"), url.name(properties["name"], "a service"), properties["url"],
            properties.get("text", ""),
        )  # fmt: skip
        revision, lender = _number(properties["n"]), properties.get("lender", "")
        remote_address(service.url)
        address = remote_address(lender)
        more = [str(ip_address(text)) for text in properties.get("at", "").split(",") if text]
    except (KeyError, ValueError, BadURL, BadAddress, BadAnnouncement) as exc:
        raise Refused(f"malformed: {repr(exc)[:200]}") from exc
    hosts = () if address is None else (address.host, *more)
    return Offer(name, service, lender, "loan" in properties, revision, hosts, "unique" in properties)


@functools.lru_cache(4096)
def remote_address(text: str) -> Address | None:
    """Return the address of an object that can be called; None if the text is another kind of URL.

    Raises:
        BadAddress: the text begins like the address of an object, but is not one.
    """
    return Address.parse(text) if text.startswith(SCHEME) else None


def _number(text: str) -> int:
    if not re.fullmatch("[0-9]{1,12}", text):
        raise ValueError(f"no number of at most twelve digits: {text!r:.100}")
    return int(text)


def _refuse_unprintable(properties: Mapping[str, str]) -> None:
    for key, value in properties.items():
        if not value.isprintable():
            raise BadAnnouncement(f"{key} would confuse a terminal: {value!r}")


def _verify(name: str, properties: Mapping[str, str], secret: bytes, now: float) -> None:
    """Check the signature of an announcement.

    It covers the name and all properties, so a stranger can only repeat the announcement unchanged. These include the
    time, so an old announcement is not believed.
    """
    signed = dict(properties)
    mac = signed.pop("mac", "")
    if not mac:
        raise Refused("unsigned")
    if not hmac.compare_digest(mac.encode(), _signature(secret, name, signed).encode()):
        raise Refused("forged, or signed with another secret")
    if not abs(now - _number(signed.get("time", "0"))) <= SKEW:
        raise Refused(f"signed more than {SKEW:g} s ago, or the clocks differ by that much")


def _signature(secret: bytes, name: str, properties: Mapping[str, str]) -> str:
    text = json.dumps([name, sorted(properties.items())])
    return hmac.new(secret, text.encode(), hashlib.sha256).hexdigest()[:40]
