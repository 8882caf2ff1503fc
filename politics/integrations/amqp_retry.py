"""Working on a message of RabbitMQ until that succeeds, or has failed too often.

A message that fails is tried again here, and not sent back, since its place in the queue would be the same. But
RabbitMQ takes it back if the connection is lost, or if all this takes longer than `consumer_timeout`. Then it comes
again, and we remember the effort. So its failures count on, and what is done is not done again.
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
"""The headers in which a quorum queue counts how often a message was delivered."""


@dataclass
class Effort:
    """What became of the work on a message that is not acknowledged yet."""

    content: object
    failures: int = 0
    over: bool = False


class Efforts:
    """The work on the messages of one term. Another leader may have worked before.

    Args:
        group: its name in the log.
        work: called with a message and the term.
        attempts: after how many failures a message is set aside; None: it is tried for ever.
        set_aside: called with a message that has failed so often, and the last error.
        term: the lease under which we work.
        wake: ends the pause before the next try.
        clock: for these pauses.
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
        """Work on a message, unless that was done before. Return whether it can be acknowledged."""
        name, content = queue_of(message), _content(message)
        effort = self._efforts.get(name)
        if effort is None or effort.content != content or not message.delivery_info["redelivered"]:
            effort = self._efforts[name] = Effort(content)
        if effort.over:
            log.info("%s: a message of %s came again, and is not worked on again", self._group, name)
        else:
            self._try(message, effort)
        return effort.over

    def forget(self, message: Any) -> None:
        """Forget a message that was acknowledged."""
        del self._efforts[queue_of(message)]

    def _try(self, message: Any, effort: Effort) -> None:
        """Call the work until it succeeds or has failed too often. Then the effort is over.

        It is not if we must leave the message: the work has settled it, or it goes back to its queue.
        """
        term = self._term

        def done_with() -> bool:
            return term.lost.is_set() or message.acknowledged

        def gives_up(_state: RetryCallState) -> bool:
            effort.failures += 1
            return done_with() or effort.failures == self._attempts

        def tell(state: RetryCallState) -> None:
            assert state.outcome is not None
            text = "%s: the work on a message of %s failed (attempt %d): trying again"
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
                text = "%s: the work on a message of %s failed, and is not tried again here"
                log.exception(text, self._group, queue_of(message))
                return
            self._set_aside(message, exc)
        if not term.valid:
            log.error("%s: the lease was over before a message was done: another may do it, too", self._group)
        effort.over = not message.acknowledged

    def _perform(self, message: Any) -> None:
        if mistake := describe_unrun_result(self._work(message, self._term)):
            raise TypeError(mistake)


def queue_of(message: Any) -> str:
    """Return the name of the queue that a message came from. We give its name to its consumer."""
    return str(message.delivery_info["consumer_tag"])


def _content(message: Any) -> object:
    """Return all of a message that is the same when it is delivered again."""
    info, properties = message.delivery_info, dict(message.properties)
    properties.pop("application_headers", None)  # which are `headers`
    headers = {key: value for key, value in message.headers.items() if key not in COUNTERS}
    return info["exchange"], info["routing_key"], message.body, properties, headers
