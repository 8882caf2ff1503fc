"""The format of an announcement: the text of one DNS TXT record. Pure.

Such a text is a sequence of strings `key=value`, each with its length in one byte before it. Keys that begin with an
underscore belong to the beacon: the name of the announcement, which comes first, the addresses of the announcing
machine, its period, and the number of the update.

An announcement has two names. Beacons identify it by the name in the text, which has a random part. The name of the DNS
record is for people, who see it in a browser: `Stock on web1 (4711)` (see `instance`). Two cloned machines, or two
containers, can have the same host name and process ids, and so the same record names. One of them is then renamed.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from discovery.beacon.timing import LONGEST, PERIOD, SHORTEST
from discovery.errors import BadAnnouncement

MAX_SIZE = 1100
"""The most bytes of packed properties. Together with what the beacon adds, they fit into one packet."""
MAX_HEAD = 242
"""The most bytes that the beacon adds."""
MAX_ADDRESSES = 8
"""The most addresses in an announcement."""
MAX_LABEL = 63
"""The most bytes in one part of a DNS name."""
SERVICE_TYPE = "_politics._tcp.local."
"""The DNS-SD service type of all announcements."""
SIGNAL_TYPE = f"_to{SERVICE_TYPE}"
"""The type of beacon-to-beacon messages. Browsers of `SERVICE_TYPE` ignore it; older beacons only check the suffix."""

Change = Literal["added", "changed", "removed"]
"""What happened to an announcement."""
_NAME = re.compile(rb"_id=(([a-z]{0,40})-[0-9a-f]{16})")
_ID, _ADDRESSES, _PERIOD, _REVISION = "_id", "_at", "_every", "_rev"
_ADDRESSES6 = "_at6"
"""The key of the IPv6 addresses. Beacons of before ignore an announcement that has one among the others."""
_GONE = b"\x04gone"
"""This follows the name in a goodbye. It has no `=`, so it cannot be a property."""


@dataclass(frozen=True)
class Sighting:
    """An announcement that was heard.

    Attributes:
        kind: a word for what is announced.
        name: the unique name of this announcement.
        properties: the properties that were announced.
        addresses: the addresses of the announcing machine, those of IPv4 first. There may be more than it could send.
        period: seconds between two heartbeats of the announcing beacon.
        source: the address from which it came, so one under which this machine reaches the other. If that begins with
            `fe80:`, its zone follows, as in `fe80::1%eth0`. "": it came from this machine, or was made by hand.
    """

    kind: str
    name: str
    properties: Mapping[str, str]
    addresses: tuple[str, ...]
    period: float = PERIOD
    source: str = ""


class ServiceRecords(NamedTuple):
    """The DNS-SD records of one announcement. `text` is the TXT data, and `ttl` is in seconds."""

    type: str
    instance: str
    host: str
    port: int
    text: bytes
    ttl: int
    addresses: tuple[str, ...] = ()

    @property
    def key(self) -> str:
        """The full service name, as DNS compares it."""
        return service_key(self.instance, self.type)


def service_key(instance: str, service_type: str) -> str:
    """Return the full name of a service in lower case."""
    return f"{instance}.{service_type}".lower()


def pack(properties: Mapping[str, str]) -> bytes:
    """Return the properties as they are sent.

    Raises:
        BadAnnouncement: the properties cannot be sent. The message names the property or the limit.
    """
    if reserved := [key for key in properties if isinstance(key, str) and key.startswith("_")]:
        raise BadAnnouncement(f"keys that begin with an underscore are reserved: {reserved[0]!r}")
    packed = _strings(properties.items())
    if len(packed) > MAX_SIZE:
        raise BadAnnouncement(f"properties have room for {MAX_SIZE} bytes together; these need {len(packed)}")
    return packed


def txt_header(name: str, addresses: Sequence[str], period: float, revision: int) -> bytes:
    """Return what the beacon sends before the properties: as many of the addresses, from the first on, as have room.

    `revision` is the number of the update.
    """
    for count in range(min(len(addresses), MAX_ADDRESSES), -1, -1):
        known = addresses[:count]
        pairs = [(_ID, name), (_ADDRESSES, ",".join(each for each in known if ":" not in each))]
        if newer := ",".join(each for each in known if ":" in each):
            pairs.append((_ADDRESSES6, newer))
        pairs += [(_PERIOD, f"{period:g}"), (_REVISION, str(revision))]
        if sum(len(key) + len(value) + 2 for key, value in pairs) <= MAX_HEAD:
            break
    return _strings(pairs)


def goodbye(name: str) -> bytes:
    """Return the text that withdraws an announcement. It is sent with a lifetime of one second.

    An ordinary DNS goodbye repeats the last text with a lifetime of 0. Beacons of before hear that only if they know
    that very text. They do not if the last update was lost, or was never sent because the goodbye came first.
    """
    return _strings([(_ID, name)]) + _GONE


def with_period(text: bytes, period: float) -> bytes:
    """Return the same announcement with another period in its head."""
    start, key = 0, f"{_PERIOD}=".encode()
    while start < len(text):
        end = start + 1 + text[start]
        if text[start + 1 : end].startswith(key):
            return text[:start] + _strings([(_PERIOD, f"{period:g}")]) + text[end:]
        start = end
    return text


def peek_name(text: bytes) -> str:
    """Return the name of the announcement in a text, without reading the rest; "" if it is no announcement of ours."""
    named = _NAME.fullmatch(text[1 : 1 + text[0]]) if text else None
    return named[1].decode() if named else ""


def parse(text: bytes) -> Sighting | None:
    """Return the announcement in a text, or None if it is no announcement of ours."""
    name = peek_name(text)
    if not name or len(text) > MAX_SIZE + MAX_HEAD:
        return None
    found: dict[str, str] = {}
    while text:
        size, text = text[0], text[1:]
        pair, text = text[:size], text[size:]
        try:
            key, equals, value = pair.decode().partition("=")
        except UnicodeDecodeError:
            return None
        if len(pair) != size or not key or not equals or key in found:
            return None
        found[key] = value
    try:
        period = float(found.get(_PERIOD, PERIOD))
    except ValueError:
        return None
    if not SHORTEST <= period <= LONGEST:
        return None
    addresses = [each for key in (_ADDRESSES, _ADDRESSES6) for each in found.get(key, "").split(",") if each]
    if len(addresses) > MAX_ADDRESSES or not all(map(_is_address, addresses)):
        return None
    properties = {key: value for key, value in found.items() if not key.startswith("_")}
    return Sighting(name.partition("-")[0], name, properties, tuple(addresses), period)


def _is_address(text: str) -> bool:
    """Return whether this is an address. A name is refused, since listeners would have to look it up."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def instance(subject: str, host: str, pid: int, number: int) -> str:
    """Return the name of an announcement for people, such as `Stock on web1 (4711)`. It is one part of a DNS name.

    Args:
        subject: what is announced.
        host: the name of the announcing machine.
        pid: the announcing process.
        number: 1, or more if the process already uses the name without a number.
    """
    tail = f" on {_part(host, 24)} ({pid})" + (f" {number}" if number > 1 else "")
    return _part(subject, MAX_LABEL - len(tail.encode())) + tail


def _part(text: str, size: int) -> str:
    """Return a text in at most `size` bytes, without characters that cannot be in one part of a DNS name."""
    return re.sub(r"[.\x00-\x1f\x7f]", "_", text).encode(errors="replace")[:size].decode(errors="ignore")


def _strings(pairs: Iterable[tuple[str, str]]) -> bytes:
    packed = b""
    for key, value in pairs:
        if not isinstance(key, str) or not isinstance(value, str) or not key or "=" in key:
            raise BadAnnouncement(f"properties are texts, with no = in their keys; got {key!r}: {value!r}")
        text = f"{key}={value}".encode()
        if len(text) > 255:
            raise BadAnnouncement(f"key and value have room for 254 bytes together; {key!r} needs {len(text) - 1}")
        packed += bytes([len(text)]) + text
    return packed
