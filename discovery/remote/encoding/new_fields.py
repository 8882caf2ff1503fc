"""Keeps the fields that a caller's older class lacks, so that reading an object and saving it loses nothing.

Only the sender knows a new field's default, so it marks the fields that have theirs. The caller forgets those, and
remembers the others beside the instance that it has built, by that instance's identity. It adds them when it sends the
instance on.

A copy, as from `dataclasses.replace`, has no link to its original and looks like a new instance. So once a service has
sent a field that had to be kept, this process sends it only the instances that it has received.
"""

import contextlib
import functools
import weakref
from collections import OrderedDict
from collections.abc import Hashable
from contextvars import ContextVar
from typing import Any, NamedTuple

from discovery.errors import CannotTravel
from discovery.remote.encoding.values import class_name

UNMARKED = "-"
DEFAULT = "d"
"""The field has its default value."""
RETURNED = "r"
"""A kept field, on its way back to the service that it came from. A receiver that lacks it must refuse the call."""
FORWARDED = "f"
"""A kept field, on its way to any other process. A receiver that lacks it may drop it."""

MAX_PINNED_INSTANCES = 10_000
"""Named tuples and slotted instances have no weak references, so only the latest are remembered, and kept alive."""

Peer = tuple[Hashable, ...]
"""Identifies the other side of a call: its server, and its service's name if it has one. Empty if it is unknown."""

current_peer = ContextVar[Peer]("discovery_peer", default=())
"""Who has sent the message that is being decoded."""


class Kept(NamedTuple):
    """The constructor arguments and attributes that an instance has no place for, and who has sent them."""

    fields: dict[str, Any]
    state: dict[str, Any]
    origin: Peer

    def mark_for(self, peer: Peer) -> str:
        """Return the mark with which to send these to `peer`."""
        return FORWARDED if set(self.origin).isdisjoint(peer) else RETURNED


# Both are keyed by `id(instance)`. Each entry holds the instance or a weak reference, so no other object has its ID.
_weakly_held: dict[int, tuple[object, Kept]] = {}
_pinned = OrderedDict[int, tuple[object, Kept]]()
_kept_names: dict[type, dict[Hashable, tuple[str, ...]]] = {}
"""For each outdated class, the fields that each server or service has sent with another value than their default."""


def keep(instance: object, fields: dict[str, Any], state: dict[str, Any]) -> None:
    """Remember what a received instance lacks. Call this even if that is nothing, to tell it from a copy."""
    kept = Kept(fields, state, current_peer.get())
    if fields or state:
        names_by_origin = _kept_names.setdefault(type(instance), {})
        names_by_origin.update(dict.fromkeys(kept.origin, (*fields, *state)))
    key = id(instance)
    try:
        _weakly_held[key] = weakref.ref(instance, functools.partial(_weakly_held.pop, key)), kept
    except TypeError:
        _pinned[key] = instance, kept
        if len(_pinned) > MAX_PINNED_INSTANCES:
            with contextlib.suppress(KeyError):  # other threads have made room
                _pinned.popitem(last=False)


def kept_for(instance: object, peer: Peer) -> Kept | None:
    """Return what to add to an instance that is being sent to `peer`, if anything.

    Raises:
        CannotTravel: the instance may be a copy of one that had fields from this peer.
    """
    names_by_origin = _kept_names.get(type(instance))
    if names_by_origin is None:
        return None
    entry = _weakly_held.get(id(instance)) or _pinned.get(id(instance))
    if entry is not None:
        return entry[1]
    for origin in peer:
        if origin in names_by_origin:
            names = ", ".join(map(repr, names_by_origin[origin]))
            raise CannotTravel(
                f"This process's {class_name(type(instance))} has no field {names:.200}, which the receiver uses, so "
                "a copy or a new instance could reset it. Deploy the newer class here, or send the instance that "
                "you received"
            )
    return None
