"""`TermLog`: what a `TokenWorker` logs about who leads.

A worker that is not sticky holds an election for each iteration. That is routine, so only its first one is INFO.
"""

import logging

from election import Event
from election.events import EventKind
from election.record import Record, State
from politics.runtime.life_cycle import LifeCycle, print_if_no_logging
from politics.runtime.loggers import guarded_logger
from politics.worker.agenda import Agenda
from politics.worker.term import Term

log = guarded_logger("politics")

_SETTING_OF_UNIT = {"slot": "iteration_length", "tick": "a schedule"}


class TermLog:
    """Logs one worker's terms, and the leaders that it stands by for. Not thread-safe.

    Args:
        group: the group name.
        me: the worker's candidate ID.
        agenda: the worker's agenda.
    """

    def __init__(self, group: str, me: str, agenda: Agenda) -> None:
        self._group = group
        self._me = me
        self._agenda = agenda
        self._has_led = False
        self._has_stood_by = False
        self._leader: Record | None = None
        """The other leader that the log names last."""
        self._has_warned_of_unit = False

    def elected(self, life_cycle: LifeCycle, term: Term) -> None:
        """Log the start of a term."""
        is_routine = self._has_led and not self._agenda.keeps_lease
        self._has_led = True
        self._leader = None
        event = Event(EventKind.ELECTED, self._group, term.fence, **term.event_fields)
        message = f"elected leader (fence {term.fence}, {term.label})"
        level = logging.DEBUG if is_routine else logging.INFO
        log.log(level, "%s: %s", self._group, message, extra=event.fields)
        print_if_no_logging(life_cycle, message)

    def ended(self, term: Term, seconds: float, reason: str, *, is_routine: bool) -> None:
        """Log the end of a term. `is_routine`: it has ended only because its iteration is over."""
        event = Event(EventKind.ENDED, self._group, term.fence, **term.event_fields, seconds=seconds, reason=reason)
        message = "%s: leadership ended after %.1f s (fence %d): %s"
        if is_routine:
            log.debug(message, self._group, seconds, term.fence, "the iteration is over", extra=event.fields)
        else:
            log.info(message, self._group, seconds, term.fence, reason, extra=event.fields)

    def observe(self, record: Record | None) -> None:
        """Log a change of leader that a standby has read."""
        if record is None or record.state is not State.HELD or record.holder == self._me:
            return
        self._warn_of_other_unit(record)
        is_known = self._leader is not None and self._leader.holder == record.holder
        if self._agenda.keeps_lease and not is_known:
            log.info("%s: the leader is %s (process %d)", self._group, record.host, record.pid)
            self._leader = record
        elif not (self._has_stood_by or self._has_led):
            log.info("%s: standing by; this iteration went to %s (process %d)", self._group, record.host, record.pid)
        self._has_stood_by = True

    def leaderless(self) -> None:
        """Log that the leader has gone, if this worker will not replace it."""
        if self._leader:
            message = "%s: %s (process %d) no longer leads, and this worker is not eligible"
            log.info(message, self._group, self._leader.host, self._leader.pid)
            self._leader = None

    def _warn_of_other_unit(self, record: Record) -> None:
        """Warn once if a leader uses slots and we use a schedule, or vice versa."""
        ours = self._agenda.unit
        theirs = "tick" if ours == "slot" else "slot"
        if theirs in record.note and not self._has_warned_of_unit:
            self._has_warned_of_unit = True
            message = (
                "%s: the leader on %s (process %d) uses %s, but this worker uses %s. This is normal during an upgrade. "
                "If they are different applications, give them different groups, or they will take each other's turns"
            )
            log.warning(message, self._group, record.host, record.pid, _SETTING_OF_UNIT[theirs], _SETTING_OF_UNIT[ours])
