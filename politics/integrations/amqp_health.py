"""Decides when a RabbitMQ consumer's errors count as failures in its lease record."""

import math

from election.clock import Clock
from politics.worker.streak import FailureStreak

TOLERATED_OUTAGE_SECONDS = 5.0
"""Errors are not recorded until the consumer has made no progress for this long, because a retry loses nothing."""


class ConsumerHealth:
    """Records the failures of one term. Only the consumer's thread uses it."""

    def __init__(self, streak: FailureStreak, clock: Clock) -> None:
        self._streak = streak
        self._clock = clock
        self._blocked_since = math.inf  # since when errors have held up all messages; infinite while none does
        self._has_given_up = False  # whether the last recorded failure was permanent, so that `idle` must not clear it

    def blocked(self, error: str) -> None:
        """Note an error that is retried while all messages wait: no broker, or a message whose handler raises."""
        now = self._clock.now()
        self._blocked_since = min(self._blocked_since, now)
        if now - self._blocked_since >= TOLERATED_OUTAGE_SECONDS:
            self._streak.fail(error)
            self._has_given_up = False

    def gave_up(self, error: str) -> None:
        """Note that a message has failed permanently. That is reported until another succeeds, or for a minute."""
        self._streak.fail(error)
        self._streak.start()  # a failure never expires by itself; this starts the minute after which it does
        self._blocked_since = math.inf
        self._has_given_up = True

    def handled(self) -> None:
        """Note that the handler has returned."""
        self._has_given_up = False
        self.idle()

    def idle(self) -> None:
        """Note that the consumer is subscribed, and no error is holding up its messages."""
        self._blocked_since = math.inf
        if not self._has_given_up:
            self._streak.clear()
