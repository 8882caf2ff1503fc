"""What happens to a lease, as one frozen object for hooks and for the fields of log lines."""

import enum
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from election._compat import RENAMED
from election.runtime.lazy_imports import lazy_getattr

log = logging.getLogger("election")


class EventKind(enum.StrEnum):
    """What has happened. "We" is the process that reports it."""

    ELECTED = "elected"
    """We lead until `until`; `takeover`: we replaced a leader that fell silent."""
    RENEWED = "renewed"
    """The renewal took `seconds`; we lead until `until`."""
    RENEWAL_FAILED = "renewal_failed"
    """A renewal failed, for this `reason`; it is tried again."""
    ENDED = "ended"
    """Our term is over, for this `reason`. This is reported when the term resigns, which may be later than `until`."""
    LED = "led"
    """Somebody else was seen to lead, with this `fence`."""
    LEADERLESS = "leaderless"
    """Nobody was seen to lead."""
    STORE_SILENT = "store_silent"
    """The store stopped answering a candidate, for this `reason`."""
    STORE_ANSWERS = "store_answers"
    """The store answers again."""
    SLOT_STARTED = "slot_started"
    """The work of `slot` begins; `takeover`: an earlier leader was interrupted, and may have begun it before."""
    SLOT_DONE = "slot_done"
    """The work returned, after `seconds`."""
    SLOT_FAILED = "slot_failed"
    """The work raised, after `seconds`; `reason` is what it raised."""
    SLOT_INTERRUPTED = "slot_interrupted"
    """The work was cut short after `seconds`, for this `reason`.

    Leadership was lost, or somebody asked the work to stop, or the work itself ended its worker.
    """
    SLOT_OVERDUE = "slot_overdue"
    """The work still runs after `seconds`, although the next slot or tick has come due. It is told again, less and less
    often."""
    SLOTS_SKIPPED = "slots_skipped"
    """The last `count` slots before `slot` have passed without a run. With a schedule, `count` ticks were skipped for
    this `reason`, and `tick` is the latest of them. `count` is None if they are too many to be counted. `takeover`: an
    earlier leader may have reported them already."""
    BUCKET_STARTED = "bucket_started"
    """The work on `bucket` begins in this process; `takeover`: another process may have begun it before."""
    BUCKET_DONE = "bucket_done"
    """The work on `bucket` returned, after `seconds`."""
    BUCKET_FAILED = "bucket_failed"
    """The work on `bucket` raised, after `seconds`; `reason` is what it raised."""
    BUCKET_INTERRUPTED = "bucket_interrupted"
    """The work on `bucket` was cut short after `seconds`, for this `reason`.

    The bucket is not ours any more, or somebody asked the work to stop.
    """
    BUCKETS_RETURNED = "buckets_returned"
    """`count` buckets came back undone to us, the coordinator, for this `reason`. `bucket` is the first of them. They
    are assigned to others."""


@dataclass(frozen=True, slots=True)
class Event:
    """One thing that has happened to the lease `group`; fields that do not apply are None.

    `until` is a moment in seconds on the clock of `SystemClock`. `tick` is a scheduled instant, such as
    2026-11-24T03:00:00Z. Workers with a schedule report `tick` instead of `slot`.
    """

    kind: EventKind
    group: str
    fence: int | None = None
    slot: int | None = None
    takeover: bool | None = None
    count: int | None = None
    seconds: float | None = None
    until: float | None = None
    tick: str | None = None
    bucket: int | None = None
    reason: str | None = None

    @property
    def fields(self) -> dict[str, Any]:
        """The fields that apply, for `extra` of a log line; `kind` is called `event` there."""
        given = {name: getattr(self, name) for name in self.__slots__ if name != "kind"}
        return {"event": str(self.kind)} | {name: value for name, value in given.items() if value is not None}


OnEvent = Callable[[Event], object]
"""A hook for events. It must return at once: the thread that calls it may be the one that renews leases."""


def emit_event(hook: OnEvent | None, event: Event) -> dict[str, Any]:
    """Pass `event` to the hook, and return the fields of the event. What the hook raises is only logged."""
    try:
        if hook is not None:
            hook(event)
    except Exception:
        log.exception("%s: on_event failed for %s", event.group, event.kind)
    return event.fields


if TYPE_CHECKING:
    Kind = EventKind
else:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
