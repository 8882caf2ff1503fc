"""Retry a RabbitMQ message until its handler succeeds or runs out of attempts.

Retries happen in process, because requeueing would only put the message back at the head of the queue. RabbitMQ still
redelivers it if the connection drops or `consumer_timeout` elapses. We remember its progress across such a redelivery,
so the failure count continues and a finished message is not handled twice.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tenacity import RetryCallState, retry_if_exception

from election import LeadershipLost, LeaseTerm
from election.clock import Clock
from election.retries import retrying
from politics.integrations.health import IntegrationHealth
from politics.integrations.rabbitmq.connection import is_connected
from politics.runtime.loggers import guarded_logger
from politics.runtime.mistakes.validation import describe_unrun_result
from politics.runtime.run.error_text import stderr_suffix, summarize

log = guarded_logger("politics")

MAX_BACKOFF_SECONDS = 60.0
"""A backoff also ends with the time that is left on the lease, so only a long `lease_ttl` reaches this limit."""
DELIVERY_COUNT_HEADERS = ("x-delivery-count", "x-acquired-count")
"""The headers in which a quorum queue counts deliveries."""


@dataclass
class MessageProgress:
    """The progress of an unacknowledged message."""

    content: object
    """Identifies the message when it is redelivered."""
    failures: int = 0
    finished: bool = False
    """Whether it was handled or dead-lettered, so that only our acknowledgement is missing."""


class MessageRetrier:
    """Runs the handler, with retries, for the messages of one term.

    Args:
        group: the prefix for log lines.
        work: the handler, called with a message and the term.
        attempts: the number of failures before a message is dead-lettered, or None for no limit.
        dead_letter: dead-letters a message. Called with the message and its last error.
        term: the current term.
        wake: interrupts the backoff.
        clock: times the backoff.
        health: records the failures.
    """

    def __init__(
        self,
        group: str,
        work: Callable[[Any, LeaseTerm], object],
        attempts: int | None,
        dead_letter: Callable[[Any, Exception], None],
        term: LeaseTerm,
        wake: threading.Event,
        clock: Clock,
        health: IntegrationHealth,
    ) -> None:
        self._group = group
        self._work = work
        self._attempts = attempts
        self._dead_letter = dead_letter
        self._term = term
        self._wake = wake
        self._clock = clock
        self._health = health
        self._progress = dict[str, MessageProgress]()  # by queue

    def handle(self, message: Any) -> bool:
        """Handle a message unless it has already been handled. Return whether to acknowledge it."""
        name = queue_of(message)
        content = _content(message)
        progress = self._progress.get(name)
        if progress is None or progress.content != content or not message.delivery_info["redelivered"]:
            progress = MessageProgress(content)
            self._progress[name] = progress
        if progress.finished:
            log.info("%s: skipping a redelivered message from %s that was already handled", self._group, name)
        else:
            self._retry(message, progress)
        return progress.finished

    def forget(self, message: Any) -> None:
        """Forget a message that was acknowledged."""
        del self._progress[queue_of(message)]

    def _retry(self, message: Any, progress: MessageProgress) -> None:
        """Call the handler until it succeeds. If it runs out of attempts, dead-letter the message.

        Either way, `progress.finished` is then set, so that the consumer acknowledges the message. It is not set if the
        handler has acknowledged, rejected or requeued the message itself, or if the term or the connection ends during
        the retries.
        """
        term = self._term

        def cannot_retry() -> bool:
            """Return whether the term is over, or the handler has acknowledged, rejected or requeued the message."""
            return term.lost.is_set() or message.acknowledged

        def count_failure_and_check_stop(_state: RetryCallState) -> bool:
            progress.failures += 1  # tenacity calls this once after each failure
            return cannot_retry() or not self._has_attempts_left(progress) or not is_connected(message.channel)

        def log_retry(state: RetryCallState) -> None:
            assert state.outcome is not None
            error = state.outcome.exception()
            assert error is not None
            self._health.blocked(f"a message blocks the queue: {summarize(error)}")
            text = "%s: a message from %s failed (attempt %d): retrying%s"
            log.error(text, self._group, queue_of(message), progress.failures, stderr_suffix(error), exc_info=error)

        attempts = retrying(
            self._clock,
            first=1.0,
            longest=MAX_BACKOFF_SECONDS,
            retry=retry_if_exception(lambda exc: isinstance(exc, Exception) and not isinstance(exc, LeadershipLost)),
            wake=self._wake,
            remaining=term.remaining,
            stop=count_failure_and_check_stop,
            before_sleep=log_retry,
        )
        try:
            attempts(self._perform, message)
            self._health.handled()
        except LeadershipLost:
            raise
        except Exception as exc:
            if cannot_retry():
                text = "%s: a message from %s failed and will not be retried here%s"
                log.exception(text, self._group, queue_of(message), stderr_suffix(exc))
                if message.acknowledged:
                    self._health.gave_up(summarize(exc))
                return
            if self._has_attempts_left(progress):  # so the connection has closed, and the handler may need it
                text = "%s: a message from %s failed (attempt %d): retrying on a new connection%s"
                log.exception(text, self._group, queue_of(message), progress.failures, stderr_suffix(exc))
                return
            self._dead_letter(message, exc)
            self._health.gave_up(f"a message was dead-lettered: {summarize(exc)}")

        # The message has now been handled or dead-lettered.
        if not term.valid:
            log.error("%s: the lease expired before a message was done: it may be handled twice", self._group)
        needs_our_ack = not message.acknowledged
        progress.finished = needs_our_ack

    def _has_attempts_left(self, progress: MessageProgress) -> bool:
        return self._attempts is None or progress.failures < self._attempts

    def _perform(self, message: Any) -> None:
        problem = describe_unrun_result(self._work(message, self._term))
        if problem:
            raise TypeError(problem)


def queue_of(message: Any) -> str:
    """Return the name of a message's queue, which we use as the consumer tag."""
    return str(message.delivery_info["consumer_tag"])


def _content(message: Any) -> object:
    """Return the parts of a message that do not change on redelivery."""
    info = message.delivery_info
    properties = dict(message.properties)
    properties.pop("application_headers", None)  # a duplicate of `headers`
    headers = {key: value for key, value in message.headers.items() if key not in DELIVERY_COUNT_HEADERS}
    return info["exchange"], info["routing_key"], message.body, properties, headers
