"""What an owner keeps about each registration that it lends. `LoanQueue`'s lock guards it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Any

from discovery.registry.lending.journal import Journal
from discovery.remote import objects
from discovery.remote.address import Address
from election.clock import uptime

if TYPE_CHECKING:
    from discovery.registry.lending.queue import Borrower

Identity = tuple[str, object]


@dataclass(eq=False)
class Resource:
    """One object or URL, which may be registered under several names. It has one borrower at a time.

    Attributes:
        devices: its registrations.
        last_client: the `Borrower.client` of its latest loan.
        guard: ends the generators of `last_client` when a different client's loan starts.
    """

    devices: list[Device] = field(default_factory=list)
    last_client: str = ""
    guard: objects.StreamGuard = field(default_factory=objects.StreamGuard)

    @property
    def holder(self) -> Borrower | None:
        """The borrower that has reserved or borrowed it under any name."""
        return next((device.holder for device in self.devices if device.holder is not None), None)


@dataclass(eq=False)
class Device:
    """One lendable registration.

    Attributes:
        key: see `Offer.key`.
        name: the name of its offer, which is unique to this registration.
        target: the served object, or the URL of a `url=` service.
        address: the object's address, or None for a `url=` service.
        announce: publishes whether the device is on loan, and returns the new revision.
        journal: its loan records. An object needs none, because it does not outlive its owner.
        lent_at: when it was last reserved. Of several free devices, a borrower gets the least recently lent.
        paused: whether it is unhealthy, and therefore not lent.
        holder: the borrower that has reserved or borrowed it under this name.
        resource: what it shares with the other registrations of the same thing. The queue sets it.
    """

    key: str
    name: str
    target: Any
    address: Address | None
    announce: Callable[[bool], int]
    journal: Journal | None = None
    registered_at: float = field(default_factory=uptime)
    lent_at: float = -inf
    revision: int = 0
    paused: bool = False
    holder: Borrower | None = None
    resource: Resource = field(default_factory=Resource)

    @property
    def identity(self) -> Identity:
        """What makes two registrations one thing: their `device=`, and their object or URL."""
        _, _, device_name = self.key.partition("#")
        return device_name, self.target if self.address is None else objects.identity(self.target)
