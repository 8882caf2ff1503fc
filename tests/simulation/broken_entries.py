"""Breakages of the rules for the entries of `Scheduler.each`, and of `on_overrun`. See `breakages` and `entries`."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from election.record import Record
from politics.scheduling.each.entry_watch import EntryWatch
from politics.scheduling.each.versions import Versions
from politics.worker.cron import ticks
from politics.worker.cron.policy import TickPolicy
from politics.worker.cron.schedule import Schedule
from politics.worker.cron.state import Tick
from politics.worker.cron.timeline import Timeline
from tests.simulation.breakages import Breakage
from tests.simulation.entries import EntryWorld

WORLD_SECONDS = 25.0
EDITS = ("edit", "toggle")
OUTAGES = ("edit", "toggle", "outage")
LOST_SOURCES = ("lose source", *["none"] * 5)
DOWNTIMES = ("kill all", "none", "none")
LATER_DOWNTIMES = ("edit and kill all", *["none"] * 5)
RETURNS = ("return", *["none"] * 5)
ISOLATIONS = ("isolate", *["none"] * 5)
"""`none` injects nothing, which gives an edit the time to settle."""

_after_learning = Versions.after_learning
_after_removal = Versions.after_removal
_to_follow = Versions.to_follow
_ended = ticks.ended


def last_version_has_no_beginning(self: Timeline, instant: int) -> Iterator[int]:
    return self._versions[-1].schedule.after(instant)


def accounts_for_waiting_ticks(self: Timeline, known: Tick) -> Tick:
    return replace(known, through=max(known.passed, self._versions[-1].since))


def keeps_two_versions(self: Versions, schedule: Schedule, learned_ms: int) -> Versions:
    versions = _after_learning(self, schedule, learned_ms)
    return replace(versions, unrecorded=(versions.unrecorded[0], versions.unrecorded[-1]))


def returns_with_the_last_version(self: Versions, removed_ms: int) -> Versions:
    versions = _after_removal(self, removed_ms)
    return replace(versions, unrecorded=versions.unrecorded[-1:])


def forgets_on_agreement(self: Versions, known: Tick | None, *, is_retired: bool) -> Versions:
    if known is None or self.disagrees(known, is_retired=is_retired):
        return self
    return replace(self, unrecorded=())


def ignores_the_absence(self: Versions, known: Tick | None, *, is_retired: bool) -> Schedule:
    return _to_follow(self, known, is_retired=False)


def starts_from_the_first_version(self: Versions, known: Tick | None, *, is_retired: bool) -> Schedule:
    if self.unrecorded and not is_retired:
        return Timeline(self.unrecorded)
    return _to_follow(self, known, is_retired=is_retired)


def ignores_the_time_of_removal(self: EntryWatch, _record: Record) -> bool:
    return not self._versions.unrecorded


def skips_overruns(tick: Tick, work: str, rules: TickPolicy, started_at: int, wall: int) -> ticks.TickTurn:
    return _ended(tick, work, replace(rules, on_overrun="skip"), started_at, wall)


def entry_breakage(what: str, kinds: tuple[str, ...], *patches: tuple[Any, str, Any]) -> Breakage:
    return Breakage("entries", what, patches, kinds, EntryWorld, WORLD_SECONDS)


CAUGHT = (
    entry_breakage("an edit applies to the past", EDITS, (Timeline, "after", last_version_has_no_beginning)),
    entry_breakage("an edit drops waiting ticks", OUTAGES, (Timeline, "account_for_edits", accounts_for_waiting_ticks)),
    entry_breakage(
        "the record does not say when an edit began",
        LATER_DOWNTIMES,
        (Timeline, "account_for_edits", lambda _timeline, known: known),
    ),
    entry_breakage("only the last edit counts", OUTAGES, (Versions, "after_learning", keeps_two_versions)),
    entry_breakage(
        "versions are forgotten while their ticks wait",
        OUTAGES,
        (Versions, "after_reading", forgets_on_agreement),
    ),
    entry_breakage(
        "versions are never forgotten",
        LOST_SOURCES,
        (Versions, "after_reading", lambda versions, _known, **_: versions),
    ),
    entry_breakage(
        "an outdated process does not stand by",
        LOST_SOURCES,
        (Versions, "is_disputed", lambda *_, **__: False),
    ),
    entry_breakage(
        "a process ignores which version the record has",
        DOWNTIMES,
        (Versions, "to_follow", starts_from_the_first_version),
    ),
    entry_breakage(
        "an entry that returns catches up on its absence",
        EDITS,
        (Versions, "to_follow", ignores_the_absence),
        (EntryWatch, "_view_for_agenda", lambda _watch, view: view),
    ),
    entry_breakage(
        "an entry that returns begins with its last edit",
        RETURNS,
        (Versions, "after_removal", returns_with_the_last_version),
    ),
    entry_breakage(
        "an edit from before a removal brings the entry back",
        ISOLATIONS,
        (Versions, "after_removal", lambda versions, _removed_ms: _after_removal(versions, 0)),
    ),
    entry_breakage(
        "a removal is mistaken for `politics forget`",
        LOST_SOURCES,
        (EntryWatch, "_is_forgotten_in_use", ignores_the_time_of_removal),
    ),
    entry_breakage('on_overrun="catch_up" skips ticks', EDITS, (ticks, "ended", skips_overruns)),
)
