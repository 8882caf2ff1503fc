"""`TakeoverLog`: says in the log when a lease was won from a leader that had died."""

from election.candidate import Plan
from election.clock import Clock, wall_ms
from election.record import Record, State
from election.rules import View, is_own_takeover
from election.term import Note
from election.values.durations import format_duration
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")


class TakeoverLog:
    """Remembers whose record a candidate is about to replace. Not thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self.silent_leader: Record | None = None
        """The last record of a previous leader that has not released the lease."""
        self._clock = clock
        self._silent_since = 0.0

    def observing(self, plan: Plan, me: str) -> Plan:
        """Return a plan that also notes each record that the candidate `me` reads."""

        def observe(view: View) -> Note | None:
            record = view.record
            # If our own takeover was written after its request timed out, keep the leader that it has replaced.
            if not is_own_takeover(view, me):
                is_held_by_other = record is not None and record.state is State.HELD and record.holder != me
                self.silent_leader = record if is_held_by_other else None
                self._silent_since = view.since
            return plan(view)

        return observe

    def warn(self, name: str) -> None:
        """Call this after winning the lease `name`. It logs nothing after a graceful handover."""
        record = self.silent_leader
        if record is None:
            return
        # A process that started after the crash has watched only the end of the gap.
        gap = max(self._clock.now() - self._silent_since, (wall_ms() - record.at_ms) / 1000)
        message = "%s: %s (process %d) stopped responding; took over after %s"
        log.warning(message, name, record.host, record.pid, format_duration(gap))
