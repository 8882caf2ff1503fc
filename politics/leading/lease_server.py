"""How the processes of a lease reach the one that leads: it serves an object, and the lease's record says where.

A machine may have several addresses, of which each other machine reaches only some. So the record has them all, as far
as there is room, and a client goes on to the next one if nobody answers.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import Any

from discovery.errors import BadAddress
from discovery.remote.address import Address
from discovery.remote.client import Client
from discovery.remote.server import Server
from election import BadPolicy, LeasePolicy

OTHERS = "hosts"
"""The key in the metadata of a record for all addresses of the machine but the first, which version 0.2.0 reads."""
ROOM = 64
"""The most characters of these: a record has little room."""


class LeaseServer:
    """A port on which a process serves one object to the others that know of a lease, and a client for theirs.

    Args:
        policy: the timings of the lease.
    """

    toward: Sequence[str] = ()
    """Hosts that the others reach, too, such as that of the store. A machine may have several addresses."""

    def __init__(self, policy: LeasePolicy) -> None:
        self.client = Client(connect_timeout=policy.renew_every, server=lambda: self._server)
        self._server = Server(client=self.client)
        self.id = secrets.token_urlsafe(12)
        """The id of the object, which nobody can guess. It is short, since the record has it."""

    def serve(self, target: object) -> None:
        """Serve the object until `close`.

        Raises:
            BadPolicy: this machine cannot listen on the address that `$POLITICS_INTERFACES` names.
        """
        try:
            self._server.serve(target, self.id)
        except OSError as exc:
            where = f"{self._server.host}, which $POLITICS_INTERFACES names" if self._server.host else "any address"
            raise BadPolicy(f"others cannot reach this process, as it cannot listen on {where}: {exc}") from exc

    @property
    def address(self) -> str:
        """Where others reach the object now. It changes with the addresses of this machine."""
        self._server.toward = self.toward
        first, *others = self._server.hosts
        sizes = accumulate(len(host) + 1 for host in others)
        hosts = [first, *(host for host, size in zip(others, sizes, strict=True) if size <= ROOM)]
        return str(Address(self.id, ",".join(hosts), self._server.port))

    def close(self) -> None:
        """Stop serving, and end all connections."""
        self._server.close()


def written(key: str, address: str) -> dict[str, str]:
    """Return an address as the metadata of a record has it; `address_in` reads it."""
    with contextlib.suppress(BadAddress):
        found = Address.parse(address)
        first, _, others = found.host.partition(",")
        return {key: str(found._replace(host=first))} | ({OTHERS: others} if others else {})
    return {key: address}


def address_in(note: Mapping[str, Any], key: str) -> str:
    """Return the address in the metadata of a record; "" if there is none."""
    address, others = note.get(key), note.get(OTHERS)
    if not isinstance(address, str):
        return ""
    if isinstance(others, str) and others:
        with contextlib.suppress(BadAddress):
            found = Address.parse(address)
            return str(found._replace(host=f"{found.host},{others}"))
    return address
