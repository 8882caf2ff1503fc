"""`TermWatch`: when the renewer polls one term's record, and which change notifications it can ignore."""

import math

from election.register import Hints
from election.rules import HINTED_POLL_FACTOR
from election.runtime.loggers import guarded_logger
from election.term import LeaseTerm

log = guarded_logger("election")


class TermWatch:
    """The polling schedule and pending change notifications of one term."""

    def __init__(self, term: LeaseTerm, number: int) -> None:
        self.term = term
        self.number = number
        self.hints: Hints | None = None
        self.subscribes_at_first_poll = False
        """Whether the subscription to hints is still to be made."""
        self.pending_hints = 0
        """The number of hints received since the last poll started."""
        self.bucket_full_at = 0.0
        """The state of the hint rate limiter: see `after_hint`."""
        self.poll_at = math.inf
        """When the next poll is scheduled; infinite while a poll is in progress."""
        # The send time of the last write whose hint was recognized. Initially that is the takeover, whose hint
        # preceded this watch.
        self._echoed_write = term.written_at

    def interval(self) -> float:
        """Return the seconds between polls, which is the same as for a standby."""
        try:
            live = self.hints is not None and self.hints.live
        except Exception:  # a custom store may raise anything
            log.exception("%s: cannot check the change subscription", self.term.name)
            live = False
        if live:
            return HINTED_POLL_FACTOR * self.term.policy.poll
        return self.term.policy.poll

    def forget_earlier_writes(self) -> None:
        """Attribute no hint to the writes so far, because they preceded the subscription."""
        self._echoed_write = self.term.written_at

    def is_echo(self, pending_hints: int, now: float) -> bool:
        """Return whether the pending hints were caused only by the leader's own last write.

        Every write causes one hint, so a single hint within a poll interval of a write is attributed to that write.
        A foreign write in the same interval causes a second hint, which triggers a poll. If one of the two hints is
        lost, the next regular poll finds the change.
        """
        written = self.term.written_at
        is_recent = now < written + self.term.policy.poll
        if pending_hints > 1 or written == self._echoed_write or not is_recent:
            return False
        self._echoed_write = written
        return True
