"""Parsing and formatting of remote object addresses: `remote://HOST:PORT/ID`."""

import re
from typing import NamedTuple

from discovery.errors import BadAddress

__all__ = ["FORM", "MAX_ADDRESS", "SCHEME", "Address"]

SCHEME = "remote://"
FORM = "remote://HOST:PORT/ID"

MAX_ADDRESS = 300
"""Maximum length of an address, in characters."""

_MAX_PORT = 65535
_MAX_SHOWN_CHARACTERS = 80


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
        written_host, _, port = place.rpartition(":")
        host = _parse_host(written_host)
        if not (host and object_id and _is_canonical_port(port)):
            raise _invalid_address(text)
        return cls(object_id, host, int(port))


def parse_advertise(text: str) -> tuple[str, range]:
    """Parse `HOST:PORT` or `HOST:PORT-PORT` into a host ("" if omitted) and a port range, or raise `BadAddress`."""
    host_pattern = r"\[(?P<bracketed>[^\s\[\]]+)\]|(?P<bare>[^\s\[\]:/]*)"
    ports_pattern = r"(?P<first>[0-9]{1,5})(?:-(?P<last>[0-9]{1,5}))?"
    match = re.fullmatch(f"(?:{host_pattern}):{ports_pattern}", text)
    if match:
        host = match["bracketed"] or match["bare"]
        first = int(match["first"])
        last = int(match["last"] or first)
        if 0 < first <= last <= _MAX_PORT:
            return host, range(first, last + 1)
    raise BadAddress(f"Invalid $POLITICS_ADVERTISE {text!r}. Expected HOST:PORT or HOST:PORT-PORT")


def _parse_host(text: str) -> str:
    """Return a host without its brackets, or "" if it is invalid. IPv6 needs brackets, and nothing else has them."""
    host = text
    if ":" in text:
        if not (text.startswith("[") and text.endswith("]")):
            return ""
        host = text[1:-1]
    if "[" in host or "]" in host or "@" in host:
        return ""
    return host


def _is_canonical_port(text: str) -> bool:
    is_number = text.isascii() and text.isdecimal()
    return is_number and not text.startswith("0") and int(text) <= _MAX_PORT


def _is_printable_word(text: str) -> bool:
    return text.isprintable() and " " not in text


def _invalid_address(text: object) -> BadAddress:
    if isinstance(text, str) and len(text) > _MAX_SHOWN_CHARACTERS:
        quoted = repr(text[:_MAX_SHOWN_CHARACTERS])
        shown = quoted[:-1] + "...'"  # the dots go before the closing quote
    else:
        shown = repr(text)
    return BadAddress(f"Invalid address {shown}. Expected {FORM}, with at most {MAX_ADDRESS} characters and no spaces")
