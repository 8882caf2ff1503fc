"""Trying again what failed outside of this process: backoff with jitter, by tenacity.

This is for servers and databases that do not answer, and for swaps that failed because somebody else wrote first. Each
pause is random, below a limit that doubles with each failure. So processes that lost a server at the same moment do not
all come back at the same moment. A pause ends at once when an event is set. Clock and random numbers are arguments: a
simulation controls both, and its seed repeats its run.

The renewals of a lease, and the polls of a store that answers, are part of the protocol and do not use this. The
command line has `when_the_store_answers`, whose pauses end with a signal.
"""

import logging
import random
import threading
from collections.abc import Callable, Collection

from tenacity import (
    RetryCallState,
    Retrying,
    retry_base,
    retry_if_exception_type,
    stop_never,
    stop_when_event_set,
)

from election.clock import Clock, SystemClock
from election.errors import StoreUnavailable, StoreUnusable
from election.events import Event, EventKind, OnEvent, emit_event


def backoff(failures: int, jitter: float, *, first: float, longest: float) -> float:
    """Return how many seconds to wait after that many failures in a row. Pure.

    The limit begins at `first`, doubles with each failure, and ends at `longest`. The result lies between half of the
    limit and all of it, so that clients that failed at the same moment do not come back at the same moment.

    Args:
        failures: how often it has failed; 1 or more.
        jitter: a random number, at least 0 and less than 1.
        first: seconds, the limit after the first failure.
        longest: seconds, the limit after many.
    """
    # 2.0**1000 is still a float. An outage of a week has more failures.
    limit = min(longest, first * 2.0 ** min(failures - 1, 1000))
    return limit * (0.5 + 0.5 * jitter)


class LogThrottle:
    """Says when to log a trouble that lasts: when it begins, and then once a minute.

    Args:
        log: where it is logged. If nobody reads warnings there, no clock is asked.
        clock: counts the minutes.
    """

    every = 60.0
    """Seconds between two lines about the same trouble."""

    def __init__(self, log: logging.Logger, clock: Clock) -> None:
        self._log, self._clock = log, clock
        self.trouble: str | None = None
        """What is wrong; None while nothing is."""
        self.lasted = 0.0
        """For how many seconds, when it was logged last."""
        self._since = self._said = 0.0

    def due(self, trouble: str) -> bool:
        """Return whether to log `trouble` now; another trouble than the last one is logged at once."""
        now = self._clock.now() if self._log.isEnabledFor(logging.WARNING) else 0.0
        if trouble != self.trouble:
            self.trouble, self._since = trouble, now
        elif now - self._said < self.every:
            return False
        self._said, self.lasted = now, now - self._since
        return True

    def over(self) -> bool:
        """Note that nothing is wrong any more; return whether something was."""
        trouble, self.trouble = self.trouble, None
        return trouble is not None


class OutageTracker:
    """A store that does not answer: when to ask it again, and who is told that it is silent.

    The log says when the silence begins, once a minute that it lasts, and when it ends. Events tell of its beginning
    and its end.

    Args:
        log: where it is logged.
        name: of the one that waits for the store, for the log.
        clock: counts the minutes.
        first, longest: seconds, as for `backoff`.
        rng: returns a random number, at least 0 and less than 1.
        on_event: called with each event.
        leases: their names; there is an event for each.
        store: what the log calls the store.
    """

    def __init__(
        self,
        log: logging.Logger,
        name: str,
        clock: Clock,
        *,
        first: float,
        longest: float,
        rng: Callable[[], float] = random.random,
        on_event: OnEvent | None = None,
        leases: Collection[str] = (),
        store: str = "the store",
    ) -> None:
        self.answered = False
        """Whether the store has ever answered."""
        self.failures = 0
        """How many times in a row it has not answered; 0 while it is not silent."""
        self._log, self._name, self._store, self._throttle = log, name, store, LogThrottle(log, clock)
        self._first, self._longest, self._rng = first, longest, rng
        self._on_event, self._leases = on_event, leases

    def goes_on(self, trouble: StoreUnavailable) -> float:
        """Note that the store has not answered, and return for how many seconds to leave it alone.

        Raises:
            StoreUnusable: it has never answered, and waiting would change nothing. Somebody has just made a mistake.
        """
        if trouble.permanent and not self.answered:
            raise StoreUnusable(f"{self._name}: {trouble}") from trouble
        self.failures += 1
        if self._throttle.due("silence"):
            lasts = f" for {self._throttle.lasted:.0f} s" if self.failures > 1 else ""
            fields = Event(EventKind.STORE_SILENT, self._name, reason=str(trouble)).fields
            self._log.warning("%s: waiting for %s%s: %s", self._name, self._store, lasts, trouble, extra=fields)
        if self.failures == 1:
            self._tell(EventKind.STORE_SILENT, str(trouble))
        return backoff(self.failures, self._rng(), first=self._first, longest=self._longest)

    def ends(self) -> None:
        """Note that the store has answered."""
        self.answered = True
        if self.failures:
            self.failures = 0
            self._throttle.over()
            fields = Event(EventKind.STORE_ANSWERS, self._name).fields
            self._log.info("%s: %s answers again", self._name, self._store, extra=fields)
            self._tell(EventKind.STORE_ANSWERS)

    def _tell(self, kind: EventKind, reason: str | None = None) -> None:
        for lease in self._leases:
            emit_event(self._on_event, Event(kind, lease, reason=reason))


def retrying(
    clock: Clock,
    *,
    first: float,
    longest: float,
    retry: retry_base,
    wake: threading.Event,
    stop: Callable[[RetryCallState], bool] = stop_never,
    before_sleep: Callable[[RetryCallState], None] | None = None,
    remaining: Callable[[], float] = lambda: float("inf"),
    rng: Callable[[], float] = random.random,
) -> Retrying:
    """Return tenacity's `Retrying` with our backoff, our clock and our randomness. Call it as `retrying(…)(work)`.

    When `stop` says so, what the last try returned or raised is passed on.

    Args:
        clock: waits between two tries.
        first, longest: seconds, as for `backoff`.
        retry: which outcome is tried again.
        wake: ends a wait as soon as it is set.
        stop: asked after each failure whether to give up.
        before_sleep: called before each wait, to log the first.
        remaining: the most seconds that a wait may last now.
        rng: makes a random number, at least 0 and less than 1.
    """

    def wait(state: RetryCallState) -> float:
        return max(0.0, min(remaining(), backoff(state.attempt_number, rng(), first=first, longest=longest)))

    def sleep(seconds: float) -> None:
        clock.wait(wake, seconds)

    return Retrying(
        sleep=sleep,
        stop=stop,
        wait=wait,
        retry=retry,
        before_sleep=before_sleep,
        reraise=True,
    )


def retry_forever(
    stop: threading.Event,
    *,
    first: float = 0.1,
    longest: float,
    failed: Callable[[BaseException, int], object],
    clock: Clock | None = None,
) -> Retrying:
    """Return a `Retrying` that calls a function again after each exception, until it returns.

    It is for threads that must not end. So it tries again after any `Exception`: what strangers send may cause an error
    of any class, and a machine may be out of threads or memory for a while.

    Args:
        stop: ends a wait at once when it is set. The function is then called once more, and should return; if it
            raises, the result is None.
        first, longest: seconds, as for `backoff`.
        failed: called with the error and the number of the attempt, before each wait.
        clock: waits between two tries.
    """

    def before_sleep(state: RetryCallState) -> None:
        if state.outcome and (error := state.outcome.exception()):
            failed(error, state.attempt_number)

    return retrying(
        clock or SystemClock(),
        first=first,
        longest=longest,
        retry=retry_if_exception_type(Exception),
        wake=stop,
        stop=stop_when_event_set(stop),
        before_sleep=before_sleep,
    ).copy(retry_error_callback=lambda _state: None)
