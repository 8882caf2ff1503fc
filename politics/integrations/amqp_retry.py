"""Retry a RabbitMQ message until its handler succeeds or runs out of attempts.

Retries happen in process, because requeueing would only put the message back at the head of the queue. RabbitMQ still
redelivers it if the connection drops or `consumer_timeout` elapses. We remember its progress across such a redelivery,
so the failure count continues and a finished message is not handled twice.
"""

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tenacity import RetryCallState, retry_if_exception

from election import LeadershipLost, LeaseTerm
from election.clock import Clock
from election.retries import retrying
from politics.runtime.validation import describe_unrun_result

log = logging.getLogger("politics")

COUNTERS = ("x-delivery-count", "x-acquired-count")
"""The headers in which a quorum queue counts deliveries."""


@dataclass
class Effort:
    """The progress of an unacknowledged message."""

    content: object
    failures: int = 0
    over: bool = False


class Efforts:
    """Runs the handler, with retries, for the messages of one term.

    Args:
        group: the prefix for log lines.
        work: the handler, called with a message and the term.
        attempts: the number of failures before a message is dead-lettered, or None for no limit.
        set_aside: dead-letters a message. Called with the message and its last error.
        term: the current term.
        wake: interrupts the backoff.
        clock: times the backoff.
    """

    def __init__(
        self,
        group: str,
        work: Callable[[Any, LeaseTerm], object],
        attempts: int | None,
        set_aside: Callable[[Any, Exception], None],
        term: LeaseTerm,
        wake: threading.Event,
        clock: Clock,
    ) -> None:
        self._group, self._work, self._attempts, self._set_aside = group, work, attempts, set_aside
        self._term, self._wake, self._clock = term, wake, clock
        self._efforts = dict[str, Effort]()  # by queue

    def make(self, message: Any) -> bool:
        """Handle a message unless it has already been handled. Return whether to acknowledge it."""
        name, content = queue_of(message), _content(message)
        effort = self._efforts.get(name)
        if effort is None or effort.content != content or not message.delivery_info["redelivered"]:
            effort = self._efforts[name] = Effort(content)
        if effort.over:
            log.info("%s: skipping a redelivered message from %s that was already handled", self._group, name)
        else:
            self._try(message, effort)
        return effort.over

    def forget(self, message: Any) -> None:
        """Forget a message that was acknowledged."""
        del self._efforts[queue_of(message)]

    def _try(self, message: Any, effort: Effort) -> None:
        """Call the handler until it succeeds or runs out of attempts, then mark the message as finished.

        It is not marked if the handler has settled it, or if it must go back to the queue.
        """
        term = self._term

        def done_with() -> bool:
            return term.lost.is_set() or message.acknowledged

        def gives_up(_state: RetryCallState) -> bool:
            effort.failures += 1
            return done_with() or effort.failures == self._attempts

        def tell(state: RetryCallState) -> None:
            assert state.outcome is not None
            text = "%s: a message from %s failed (attempt %d): retrying"
            log.error(text, self._group, queue_of(message), effort.failures, exc_info=state.outcome.exception())

        attempts = retrying(
            self._clock,
            first=1.0,
            longest=60.0,
            retry=retry_if_exception(lambda exc: isinstance(exc, Exception) and not isinstance(exc, LeadershipLost)),
            wake=self._wake,
            remaining=term.remaining,
            stop=gives_up,
            before_sleep=tell,
        )
        try:
            attempts(self._perform, message)
        except LeadershipLost:
            raise
        except Exception as exc:
            if done_with():
                text = "%s: a message from %s failed and will not be retried here"
                log.exception(text, self._group, queue_of(message))
                return
            self._set_aside(message, exc)
        if not term.valid:
            log.error("%s: the lease expired before a message was done: it may be handled twice", self._group)
        effort.over = not message.acknowledged

    def _perform(self, message: Any) -> None:
        if mistake := describe_unrun_result(self._work(message, self._term)):
            raise TypeError(mistake)


def queue_of(message: Any) -> str:
    """Return the name of a message's queue, which we use as the consumer tag."""
    return str(message.delivery_info["consumer_tag"])


def _content(message: Any) -> object:
    """Return the parts of a message that do not change on redelivery."""
    info, properties = message.delivery_info, dict(message.properties)
    properties.pop("application_headers", None)  # a duplicate of `headers`
    headers = {key: value for key, value in message.headers.items() if key not in COUNTERS}
    return info["exchange"], info["routing_key"], message.body, properties, headers
