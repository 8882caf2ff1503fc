"""Parsing and formatting of remote object addresses: `remote://HOST:PORT/ID`."""

import re
from typing import NamedTuple

from discovery.errors import BadAddress

__all__ = ["FORM", "MAX_ADDRESS", "SCHEME", "Address"]

SCHEME = "remote://"
FORM = "remote://HOST:PORT/ID"

MAX_ADDRESS = 300
"""Maximum length of an address, in characters."""


class Address(NamedTuple):
    """The address of a remote object. `str()` formats it as `remote://HOST:PORT/ID`.

    For a multi-homed server, `host` may be a comma-separated list.
    """

    object_id: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{SCHEME}{self.place}/{self.object_id}"

    @property
    def place(self) -> str:
        """HOST:PORT, with an IPv6 host in brackets."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str) -> "Address":
        """Parse an address in linear time. Only the canonical form is accepted, so equal addresses are equal strings.

        Raises:
            BadAddress: `text` is not a valid address.
        """
        if (
            type(text) is not str
            or len(text) > MAX_ADDRESS
            or not _is_printable_word(text)
            or not text.startswith(SCHEME)
        ):
            raise _invalid_address(text)
        place, _, object_id = text[len(SCHEME) :].partition("/")
        host, _, digits = place.rpartition(":")
        if host.startswith("["):
            host = host[1:-1] if host.endswith("]") and ":" in host else ""
        elif ":" in host:
            host = ""
        port = int(digits) if digits.isascii() and digits.isdecimal() and len(digits) <= 5 else 0
        if not (host and object_id and 0 < port < 65536) or str(port) != digits or any(c in host for c in "[]@"):
            raise _invalid_address(text)
        return cls(object_id, host, port)


def parse_advertise(text: str) -> tuple[str, range]:
    """Parse `HOST:PORT` or `HOST:PORT-PORT` into a host ("" if omitted) and a port range, or raise `BadAddress`."""
    match = re.fullmatch(r"(?:\[([^\s\[\]]+)\]|([^\s\[\]:/]*)):([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    ports = range(int(match[3]), int(match[4] or match[3]) + 1) if match else range(0)
    if not match or not ports or not 0 < ports[0] <= ports[-1] < 65536:
        raise BadAddress(f"Invalid $POLITICS_ADVERTISE {text!r}. Expected HOST:PORT or HOST:PORT-PORT")
    return match[1] or match[2], ports


def _is_printable_word(text: str) -> bool:
    return text.isprintable() and " " not in text


def _invalid_address(text: object) -> BadAddress:
    shown = repr(text[:80])[:-1] + "...'" if isinstance(text, str) and len(text) > 80 else repr(text)
    return BadAddress(f"Invalid address {shown}. Expected {FORM}, with at most {MAX_ADDRESS} characters and no spaces")
