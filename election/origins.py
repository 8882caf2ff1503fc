"""Which URL a register was opened from. `open_register` records it, for messages, announcements and pickles."""

from typing import NamedTuple
from weakref import finalize

from election.register import Register


class Origin(NamedTuple):
    """Where a register came from. The defaults describe one that was not opened from a URL."""

    url: str = ""
    """The URL of the store, with its credentials."""
    server: int | None = None
    """The register's index among the store's `servers`, or None if it is the whole store."""
    public_url: str | None = None
    """The URL of a whole store without credentials or client-side options, or None. A plugin's ends in a digest."""


_origins: dict[int, Origin] = {}  # by `id`: a custom register may be unhashable


def set_origin(register: Register, origin: Origin) -> None:
    """Record a register's origin for as long as the register exists."""
    _origins[id(register)] = origin
    cleanup = finalize(register, _origins.pop, id(register), None)
    cleanup.atexit = False


def origin_of(register: Register) -> Origin:
    """Return what `set_origin` recorded for a register, or the default `Origin`."""
    return _origins.get(id(register), Origin())
