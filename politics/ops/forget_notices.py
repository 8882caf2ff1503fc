"""Tells dashboards that `politics forget` was run for a name that has no record.

A dashboard keeps the row of a group whose record the store has lost, and there is no record in which to retire that
group. So the command writes the time into a cell of its own, as Unix milliseconds in decimal. Workers never read it.
"""

import contextlib
import hashlib
from collections.abc import Iterable

from election import Register, StoreUnavailable
from election.admin.many_leases import group_by_server, read_many
from election.clock import wall_ms

_MAX_DIGITS = 16


def _notice_key(name: str) -> str:
    """Return the name of the notice's cell. The tab hides it from listings, and the hash keeps it short enough."""
    return f"\tforgot-{hashlib.sha256(name.encode()).hexdigest()[:32]}"


def write_notice(register: Register, name: str) -> None:
    """Record that `name` has just been forgotten.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    server = register.shard(name)
    key = _notice_key(name)
    server.swap(key, b"%d" % wall_ms(), server.version(key))  # a write that comes first says the same


def read_notices(register: Register, names: Iterable[str]) -> dict[str, float]:
    """Return the Unix time when each name was last forgotten, if it was. An unreachable server has no notices."""
    notices = {}
    for server, its_names in group_by_server(register, [*names]):
        with contextlib.suppress(StoreUnavailable):
            cells = read_many(server, [_notice_key(name) for name in its_names])
            for name, cell in zip(its_names, cells, strict=True):
                if cell and cell.data.isdigit() and len(cell.data) <= _MAX_DIGITS:
                    notices[name] = int(cell.data) / 1000
    return notices
