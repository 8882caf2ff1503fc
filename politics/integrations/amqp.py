"""`ElectedConsumer`: of many identical daemons, one consumes the queues of RabbitMQ. Needs the extra `amqp`.

    def ship(message: Message, term: LeaseTerm) -> None: ...

    ElectedConsumer("amqp://10.0.0.7", "orders", ship, store="memcached://10.0.0.5:11211").process()

The lease says which process works: whatever RabbitMQ does, at most one has a valid term. But the lease alone does not
keep the order. RabbitMQ still holds a message for the last leader, and would give the next leader the one behind it. So
it has to refuse the next leader until the connection of the last one has ended, and the message is back in its place.
"""

import contextlib
import functools
import logging
import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Unpack

try:
    from kombu import Connection, Message, Producer, Queue
except ModuleNotFoundError as exc:
    raise ModuleNotFoundError("consumers for RabbitMQ need a library: pip install kombu", name=exc.name) from exc
from tenacity import RetryCallState, retry_if_exception_type

from election import BadPolicy, LeadershipLost, LeaseTerm
from election.clock import SystemClock
from election.durations import Duration
from election.retries import LogThrottle, retrying
from politics.integrations.amqp_connection import beating, closing, hear
from politics.integrations.amqp_retry import Efforts, queue_of
from politics.leading import Options, Standing
from politics.runtime.daemon import Daemon, run_in_foreground
from politics.runtime.ignored_settings import warn_of_class_settings
from politics.runtime.validation import check_plain_callables
from politics.settings import find_store

__all__ = ["ElectedConsumer", "LeaseTerm", "Message", "Queue"]

log = logging.getLogger("politics")

LOOK = 0.25
"""Seconds between two looks whether we still lead, while we wait for a message."""
SILENCE = 5.0
"""Seconds within which RabbitMQ must answer."""
PATIENCE = 30.0
"""Seconds without RabbitMQ, or three leases if these are longer, after which we hand over. Perhaps only our own way to
RabbitMQ is broken."""

ADVICE = {
    "inequivalent arg": "the queue is there already: pass a Queue with all that it was declared with",
    "Queue.declare: (403)": "if the queue is there already, pass a Queue with no_declare=True",
}
"""What to do about some errors of RabbitMQ, by a part of their text."""

KEPT = ("message_id", "correlation_id", "reply_to", "type", "app_id", "timestamp")
"""The properties that a message keeps when it is moved to the queue of those that failed."""

Work = Callable[[Message, LeaseTerm], object]


class ElectedConsumer(Daemon):
    """Consumes queues in one of all the processes that run this, one message after another, in the order of each queue.

    Pass the work, or subclass and override `perform`. A message is acknowledged when the work has returned. If the work
    raises, the same message is tried again after a pause, which grows up to a minute. Each failure is logged, and the
    queue waits. With `attempts`, a message that has failed so often is moved to the durable queue `<queue>.failed`.

    No message is lost. If its consumer was killed, cut off or frozen before it was acknowledged, a message is worked on
    again, and has `redelivered` in its `delivery_info`. The next leader gets no message before the connection of the
    last one has ended, so the order is kept. A process that was frozen may go on with its message when it wakes up. Its
    `term.valid` is then false, and its `term.fence` smaller than that of the next leader.

    `process`, `start`, `stop` and `with` are those of a `TokenWorker`. When asked to stop, it ends the message that it
    works on, acknowledges it and hands over. Constructing does no I/O.

    Args:
        broker: the URL of RabbitMQ, `amqp://user:password@host:port/vhost`, or several, separated by `;`.
        queue: the name of a queue, or a `kombu.Queue`, or a list of them. They are declared; one that you give by name
            is durable.
        work: called with each message and the term, always on the same thread, so it may keep a connection to a
            database. `message.payload` is the decoded body.
        group: the name of the lease; by default that of the first queue. Printable, at most 80 bytes.
        prefetch: how many messages of each queue RabbitMQ sends ahead (1). They are worked on one after another.
        attempts: after how many failures a message is moved to `<queue>.failed`; None: it is tried for ever.
        grace: seconds that the work may take to return once the consumer is asked to stop (10).
        options: `store`, `servers`, `lease_ttl`, `on_event`; see `politics.leading.Options`.

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
    """

    _read_by_constructor = ("store", "servers", "lease_ttl", "prefetch", "attempts", "grace")

    def __init__(
        self,
        broker: str,
        queue: str | Queue | Sequence[str | Queue],
        work: Work | None = None,
        *,
        group: str = "",
        prefetch: int = 1,
        attempts: int | None = None,
        grace: Duration = 10.0,
        **options: Unpack[Options],
    ) -> None:
        queues = [queue] if isinstance(queue, str | Queue) else queue
        self._queues = [Queue(each) if isinstance(each, str) else each for each in queues]
        if not self._queues or not all(each.name for each in self._queues):
            raise BadPolicy("queue must be the name of a queue, or several")
        for each in self._queues:
            if (kind := _kind(each)) != "classic" and not _has_one_consumer(each):
                raise BadPolicy(
                    f"the {kind} queue {each.name!r} may have several consumers at once: "
                    f"declare it with queue_arguments={{'x-queue-type': {kind!r}, 'x-single-active-consumer': True}}"
                )
        for what, number in (("prefetch", prefetch), ("attempts", attempts)):
            if number is not None and (type(number) is not int or not 1 <= number < 2**16):
                raise BadPolicy(f"{what} must be a number from 1 to 65535, not {number!r}")
        if work is None and type(self).perform is ElectedConsumer.perform:
            raise BadPolicy(f"{type(self).__name__} has no work: override perform(message, term) or pass a function")
        self._work = work or self.perform
        check_plain_callables(type(self).__name__, [("the work", self._work)])
        self.group = group or self._queues[0].name
        self._prefetch, self._attempts, self._grace, self._options = prefetch, attempts, grace, options
        self._ttl = self._make_run(None).policy.ttl
        # RabbitMQ ends a silent connection after two or three of these. So it does so when the lease is over, or soon
        # after that, but not before.
        self._heartbeat = max(1, round(self._ttl / 2))
        self._clock, self._broker = SystemClock(), self._connect(broker, confirm_publish=True)
        self._publisher = self._connect(broker)
        self._trouble = LogThrottle(log, self._clock)
        find_store(options.get("store"), options.get("servers"))
        settings = {"group": self.group, "prefetch": prefetch, "attempts": attempts, "grace": grace}
        warn_of_class_settings(self, {"store": None, "servers": None, "lease_ttl": self._ttl, **settings, **options})
        self._record_settings()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} group={self.group!r} broker={self._broker.as_uri()!r}>"

    def perform(self, message: Message, term: LeaseTerm) -> object:
        """Do the work of one message. Only the leader calls this.

        When you return, the message is acknowledged, unless you have called `message.reject()` or `message.requeue()`.
        If you raise an error, it is tried again. If that is a `LeadershipLost`, as from `term.check()`, the message
        goes back to its queue, for the next leader.
        """

    def process(self) -> None:
        """Consume whenever this process leads, until SIGTERM or SIGINT; call it on the main thread.

        The first signal leaves the work `grace` seconds to end its message, the second ends the wait at once.

        Raises:
            RuntimeError: it runs already, or this thread runs an event loop, which would stand still.
            BadStoreURL, StoreUnusable: the store cannot be used, and waiting would not help.
            SystemExit: the work has not returned within `grace` (status 124).
        """
        run_in_foreground([self], "process()")

    def _make_run(self, work: None) -> Standing:
        return Standing(self.group, self._govern, grace=self._grace, **self._options)

    def _connect(self, broker: str, **options: Any) -> Connection:
        """Return a connection that is not open yet.

        Raises:
            BadPolicy: the URL is malformed, or that of another kind of broker.
        """
        options |= {"read_timeout": SILENCE, "write_timeout": SILENCE, "on_blocked": self._on_blocked}
        try:
            connection = Connection(
                broker, heartbeat=self._heartbeat, connect_timeout=SILENCE, transport_options=options
            )
            if connection.transport.driver_name == "py-amqp":
                return connection
        except (ValueError, KeyError, TypeError, ImportError) as exc:
            raise BadPolicy(f"broker must be a URL as in amqp://user:password@host:port/vhost: {exc}") from None
        raise BadPolicy("broker must be a URL that begins with amqp://, amqps:// or pyamqp://")

    # What follows is called on the thread of the `Standing`.

    def _govern(self, term: LeaseTerm) -> None:
        """Consume until `term.lost` is set, on one connection after another."""
        errors = (*self._broker.connection_errors, *self._broker.channel_errors)
        self._heard, self._wake = self._clock.now(), threading.Event()
        term.lost.subscribe(self._wake.set)
        patience = max(PATIENCE, 3 * self._ttl)
        aside = functools.partial(self._set_aside, term)
        efforts = Efforts(self.group, self._work, self._attempts, aside, term, self._wake, self._clock)

        def gives_up(_state: RetryCallState) -> bool:
            return term.lost.is_set() or self._clock.now() - self._heard > patience

        def tell(state: RetryCallState) -> None:
            assert state.outcome is not None
            if self._trouble.due("no messages"):
                why = str(state.outcome.exception() or "") or "it does not answer"
                why += next((f" ({advice})" for sign, advice in ADVICE.items() if sign in why), "")
                log.warning("%s: no messages from %s: %s: trying again", self.group, self._broker.as_uri(), why)
            self._broker.maybe_switch_next()

        attempts = retrying(
            self._clock,
            first=0.2,
            longest=2.0,
            retry=retry_if_exception_type(errors),
            wake=self._wake,
            remaining=term.remaining,
            stop=gives_up,
            before_sleep=tell,
        )
        try:
            attempts(self._consume, term, efforts)
        except errors as exc:
            if not term.lost.is_set():
                raise LeadershipLost(f"{self.group}: no messages for {patience:g} s: another may get them") from exc

    def _consume(self, term: LeaseTerm, efforts: Efforts) -> None:
        """Consume on one connection until `term.lost` is set. If the connection ends before that, raise its error."""
        inbox = deque[Message]()
        connection = self._broker.transport.establish_connection()
        with closing(connection), beating(connection, term, self._heartbeat / 3) as ours:
            channel = connection.channel()

            def subscribe(queue: Queue, prefetch: int) -> None:
                channel.basic_qos(0, prefetch, False)
                channel.basic_consume(
                    queue.name,
                    consumer_tag=queue.name,
                    exclusive=not _has_one_consumer(queue),
                    callback=lambda raw: inbox.append(channel.message_to_python(raw)),
                )

            def take() -> Message | None:
                """Work on the next message, and return it; None if none comes for a moment, or the term is lost."""
                if not inbox:
                    with contextlib.suppress(TimeoutError):
                        connection.drain_events(timeout=LOOK)
                    connection.heartbeat_tick()
                    self._heard = self._clock.now()
                if term.lost.is_set() or not inbox:
                    return None
                message = inbox.popleft()
                self._handle(message, efforts, ours)
                return message

            for queue in self._queues:
                queue(channel).declare()
            if self._trouble.clear():
                log.warning("%s: gets messages again", self.group)
            # A quorum queue counts how often it has delivered a message, and drops it after 20 times. One that ends
            # this process comes again each time. No other message may wait here meanwhile, since it would be counted.
            if self._prefetch > 1 or len(self._queues) > 1:
                for queue in filter(_counts, self._queues):
                    subscribe(queue, 1)
                    while (message := take()) and (
                        message.delivery_info["redelivered"] or queue_of(message) != queue.name
                    ):
                        pass
                    channel.basic_cancel(queue.name)
            for queue in self._queues:
                subscribe(queue, self._prefetch)
            while not term.lost.is_set():
                take()

    def _handle(self, message: Message, efforts: Efforts, ours: threading.Lock) -> None:
        """Work on a message until that succeeds, and acknowledge it."""
        ours.release()
        try:
            over = efforts.make(message)
        finally:
            ours.acquire()
            self._heard = self._clock.now()
        hear(message.channel.connection)
        if over:
            message.ack()
        if message.acknowledged:
            efforts.forget(message)

    def _set_aside(self, term: LeaseTerm, message: Message, failure: Exception) -> None:
        """Copy a message to the queue of those that failed, and return when RabbitMQ has confirmed that.

        `message.reject()` would lose it if its queue has no dead-letter exchange, and a client cannot see whether it
        has one.

        Raises:
            LeadershipLost: the next leader has to do it.
        """
        failed = f"{queue_of(message)}.failed"
        text = "%s: a message failed %d times and is put into the queue %s"
        log.error(text, self.group, self._attempts, failed, exc_info=failure)

        def tell(state: RetryCallState) -> None:
            assert state.outcome is not None
            text = "%s: cannot put a message into %s: %s: trying again"
            log.warning(text, self.group, failed, state.outcome.exception())
            self._publisher.maybe_switch_next()

        attempts = retrying(
            self._clock,
            first=1.0,
            longest=60.0,
            retry=retry_if_exception_type((*self._broker.connection_errors, *self._broker.channel_errors)),
            wake=self._wake,
            remaining=term.remaining,
            before_sleep=tell,
        )
        attempts(self._copy, message, failed, repr(failure)[:1000], term)

    def _copy(self, message: Message, queue: str, error: str, term: LeaseTerm) -> None:
        """Publish a copy of a message, on a connection of its own.

        While RabbitMQ is short of memory or disk, it reads nothing from a connection that publishes, not even signs of
        life and acknowledgements.
        """
        term.check()
        answers = list[bool]()
        connection = self._publisher.transport.establish_connection()
        try:
            channel = connection.channel()
            channel.confirm_select()
            channel.events["basic_ack"].add(lambda *_: answers.append(True))
            channel.events["basic_nack"].add(lambda *_: answers.append(False))
            # kombu has decompressed the body already.
            headers = {key: value for key, value in message.headers.items() if key != "compression"}
            Producer(channel).publish(
                message.body,
                routing_key=queue,
                declare=[Queue(queue)],
                content_type=message.content_type or "application/octet-stream",
                content_encoding=message.content_encoding or "binary",
                headers=headers | {"error": error},
                **{name: value for name, value in message.properties.items() if name in KEPT},
            )
            while not answers:
                term.check()
                with contextlib.suppress(TimeoutError):
                    connection.drain_events(timeout=LOOK)
                connection.heartbeat_tick()
        finally:
            connection.collect()  # `close` would wait for an answer, which may not come
        if not answers[0]:
            raise ConnectionError("RabbitMQ does not take it")

    def _on_blocked(self, reason: str) -> None:
        log.warning("%s: RabbitMQ takes no messages until it has room again: %s", self.group, reason)


def _kind(queue: Queue) -> str:
    """Return the type of a queue."""
    return str((queue.queue_arguments or {}).get("x-queue-type", "classic"))


def _counts(queue: Queue) -> bool:
    """Return whether the queue counts how often a message was delivered."""
    return _kind(queue) == "quorum"


def _has_one_consumer(queue: Queue) -> bool:
    """Return whether the queue has a single active consumer, so that RabbitMQ lets a second one wait.

    For other queues we ask for an exclusive subscription, so that RabbitMQ refuses a second one. It does not do so for
    quorum queues, which is why those need a single active consumer. With that, it refuses exclusive subscriptions.
    """
    return bool((queue.queue_arguments or {}).get("x-single-active-consumer"))
