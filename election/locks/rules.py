"""What a lock concludes from the record that it finds, and who shares a lease (rule 13 of docs/proof.md). Pure."""

from collections.abc import Iterable, Mapping
from typing import Any

from election.record import Record, State
from election.rules import View

SHARERS_KEY = "shared"
"""The key of the metadata that names the sharers of a lease. Its value maps the id under which they all write to a list
of their names."""
RESIGN_REQUESTED_KEY = "asked"
"""The key of the metadata that asks all sharers to hand over."""
OTHERS = "?"
"""Stands for sharers that the record does not name. Nobody takes it out, so such a lease is never opened."""
MOST = 16
"""The most sharers that a record names. There is room for them, whatever else is in the record."""
LAST_SUCCESS_KEY = "ran_ms"
"""The key of the metadata that says when the last successful run of `politics lock --once-per` began."""
CONTINUOUS_KEY = "continuous"
"""The metadata key that tells a long-lived leader, such as `lead()`, from the holder of a lock."""
LAST_HOLD_KEY = "held_ms"
"""The same for `politics lock --hold`. It keeps no other command from running that uses the same lock."""


def inherited_metadata(record: Record | None) -> dict[str, Any]:
    """Return the metadata that the next holder of a lock takes over from `record`: when runs ended well.

    A value that cannot be a date is left out, since others may have written it.
    """
    said = record.note if record else {}
    return {
        key: said[key]
        for key in (LAST_SUCCESS_KEY, LAST_HOLD_KEY)
        if type(said.get(key)) is int and 0 < said[key] < 2**53
    }


def seems_held(first: View, view: View, wall_ms: int) -> bool:
    """Return whether the holder of a lease seems to be alive: its record has changed, or is recent by the wall clock.

    This only decides how long to wait. The rules by which a lease is taken read no wall clock. Without this function, a
    program that is started again and again, and never waits, would never replace a holder that has died.

    Args:
        first: our first look at the lease.
        view: our last look.
        wall_ms: the wall clock, in milliseconds.
    """
    record = view.record
    if record is None or record.state is not State.HELD:
        return False
    changed = first.record is not None and first.record.key != record.key
    return changed or abs(wall_ms - record.at_ms) < record.ttl_ms


def sharers(record: Record | None) -> frozenset[str]:
    """Return the names of those who share the lease by this record. There are none if one holder has it alone."""
    if record is None or record.state is not State.HELD:
        return frozenset()
    by_holder = record.note.get(SHARERS_KEY)
    # There is no entry for this holder if the metadata was copied from another holder's record.
    names = by_holder.get(record.holder) if isinstance(by_holder, Mapping) else None
    return frozenset(map(str, names)) if isinstance(names, list) else frozenset()


def is_asked(record: Record) -> bool:
    """Return whether the sharers of this record are asked to hand over."""
    return record.asked or record.note.get(RESIGN_REQUESTED_KEY) is True


def after_reading(others: frozenset[str], me: str, found: Record | None) -> frozenset[str]:
    """Return who may share the lease beside `me`, after the cell was read once more.

    A record of the sharers names all of them. If that record was lost, somebody may have joined without `me` knowing,
    and `OTHERS` stands for that.
    """
    return (others | {OTHERS}) if found is None or found.state is State.VACANT else sharers(found) - {me}


def with_me(others: frozenset[str], me: str) -> frozenset[str]:
    """Return the names to write while `me` shares the lease. If there is no room for `me`, `OTHERS` stands for it."""
    return others | {me} if len(others - {OTHERS}) < MOST else others | {OTHERS}


def after_leaving(others: frozenset[str]) -> State | None:
    """Return the state that a sharer writes when it leaves and the `others` stay; None if it must write nothing."""
    if OTHERS in others:
        return None
    return State.HELD if others else State.OPEN


def shared_metadata(holder: str, names: Iterable[str], carried: Mapping[str, Any], asked: bool) -> dict[str, Any]:
    """Return the metadata of a lease that is shared by these `names`, who all write as `holder`."""
    return {**carried, SHARERS_KEY: {holder: sorted(names)}} | ({RESIGN_REQUESTED_KEY: True} if asked else {})
