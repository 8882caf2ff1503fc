"""Run several `celery beat` processes, of which only the leader sends tasks. Start each with this scheduler:

    celery -A app beat -S politics.integrations.celery:LeaderScheduler

Requires the `celery` extra. All app settings are optional:

- `politics_store`: the store URL. Defaults to `$POLITICS_STORE`, or else a per-user file on this host.
- `politics_group`: the lease name. Defaults to `<app name>.beat`.
- `politics_lease_ttl`: seconds until an unresponsive beat is replaced. Defaults to 10.
- `politics_catch_up`: missed ticks up to this many seconds old are all sent, and older ones are merged into one per
  entry. Defaults to three lease TTLs, and at least a minute.
- `politics_beat_scheduler`: the scheduler that supplies the entries, such as `django`. Defaults to the app's
  `beat_scheduler`, or else Celery's in-memory one. Its own last-run times are ignored (see `beat_record`), except
  django-celery-beat's (see `beat_rows`).
"""

import contextlib
import logging
import signal
import threading
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from types import FrameType
from typing import Any

try:
    from celery.beat import PersistentScheduler, Scheduler, SchedulingError
    from celery.exceptions import OperationalError
    from celery.result import denied_join_result
    from celery.schedules import crontab, schedule, solar
    from celery.utils.imports import load_extension_class_names, symbol_by_name
    from celery.utils.time import delta_resolution
except ModuleNotFoundError as exc:
    raise ModuleNotFoundError(
        "The Celery scheduler needs an extra library. Run: pip install celery", name=exc.name
    ) from exc

from election import (
    BadPolicy,
    Candidate,
    LeadershipLost,
    LeasePolicy,
    LeaseTerm,
    NotElected,
    StoreUnavailable,
)
from election.clock import SystemClock
from election.durations import YEAR_SECONDS, to_seconds
from election.errors import BadRecord
from election.register import Hints
from election.retries import LogThrottle
from election.rules import View
from election.term import Note
from politics.integrations.beat_agenda import BeatAgenda, microseconds, to_datetime
from politics.integrations.beat_record import Position, last_of_interval
from politics.integrations.beat_rows import database_errors, forget_cached_rows, is_row, save_run
from politics.runtime.time_limits import describe_stack
from politics.settings import find_store
from politics.worker.agenda import tick_ms

log = logging.getLogger("politics")

HOUR = timedelta(hours=1)

BROKER_TIMEOUT_SECONDS = 5.0
"""The broker's response timeout. The lease TTL is used if it is longer."""
HANG_TIMEOUT_SECONDS = 60.0
"""How long (at least three lease TTLs) `tick` may hang before this beat resigns."""
MAX_TICK_SECONDS = 1.0
"""The longest wait inside `tick`, so that Celery can shut the scheduler down promptly."""


def last_run(when: Any, since: int, sent: int, zone: Any) -> datetime:
    """Return the `last_run_at` that makes a schedule yield its first tick after `sent`.

    For a crontab or a custom schedule this is `sent` itself, except for a crontab just after a DST change. For an
    interval it is the last tick up to `sent`, and for a solar schedule it is a time between two events.

    Args:
        when: the entry's schedule.
        since: the origin of intervals, in Unix microseconds.
        sent: the instant up to which all ticks have been sent, in Unix microseconds.
        zone: the app's time zone.
    """
    until = to_datetime(sent, UTC)
    if isinstance(when, solar):
        # A solar event's time varies by microseconds with the start of the search, so always search from midnight.
        midnight = until.replace(hour=0, minute=0, second=0, microsecond=0)
        return _last_before(when, midnight, until, zone, gap=HOUR * 12)
    if isinstance(when, crontab):
        earlier = until - HOUR * 3
        has_dst_changed = until.astimezone(zone).utcoffset() != earlier.astimezone(zone).utcoffset()
        if has_dst_changed:
            # Counting from after the change would drop a run in the skipped hour, or double one in the repeated hour.
            return _last_before(when, earlier, until, zone, gap=timedelta())
    is_interval = isinstance(when, schedule) and when.run_every > timedelta()
    if not is_interval:  # any other crontab, or a custom schedule
        return to_datetime(sent, zone)
    if not when.relative:
        step_microseconds = when.run_every // timedelta(microseconds=1)
        return to_datetime(last_of_interval(step_microseconds, since, sent), UTC)
    # A relative interval starts on a full local minute, hour or day, and its steps are counted in local time.
    # `delta_resolution` rounds down to that unit. It takes only a datetime, hence the detour through `datetime.min`.
    step = delta_resolution(datetime.min + when.run_every, when.run_every) - datetime.min
    start = delta_resolution(to_datetime(since, zone), when.run_every).replace(microsecond=0)
    full_steps = (to_datetime(sent, zone) - start) // step
    last: datetime = start + full_steps * step
    return last


def _last_before(when: Any, start: datetime, until: datetime, zone: Any, gap: timedelta) -> datetime:
    """Return the time `gap` after the last event between `start` and `until`, or `start` if there is none.

    Each search resumes `gap` after the previous event.
    """
    before = when.nowfun
    now = start
    try:
        when.nowfun = lambda: now.astimezone(zone)  # the schedule's clock, which follows `now` through the loop
        while True:
            event = now + when.remaining_estimate(now.astimezone(zone))
            if not now < event <= until:
                break
            now = event + gap
    finally:
        when.nowfun = before
    return now.astimezone(zone)


class LeaderScheduler(Scheduler):
    """A `celery beat` scheduler that sends tasks only while it holds the lease.

    The lease record tracks what has been sent, so the next leader resumes there and no tick is skipped. Only the tick
    in flight when a leader dies or loses its lease may be sent twice. Tasks can detect that by their `politics_tick`
    header. The constructor does no I/O, and the process that calls `tick` is the candidate.

    The record is written after each send. Writing it before would cost as much, and would either lose a tick on a crash
    or repeat one on every handover.

    Outages and clocks:

    - A broker outage loses no ticks. An entry that cannot be sent is logged and skipped; if the broker rejects it, it
      first blocks the others for one lease. A beat that hangs hands over after a minute.
    - A new leader sends nothing until it has read django-celery-beat's database.
    - During a store outage, at most one tick is sent. If the record and the leader are both lost, the last 0.25 s of
      ticks are resent. If all beats restarted too, they start from scratch.
    - After a leader with a fast clock, the successor waits for its own clock to catch up. A new `politics_group` ends
      the wait.

    Raises:
        BadPolicy, BadStoreURL: a setting is invalid.
    """

    lock_key = None
    """If RedBeat is imported, it reads this attribute from whichever scheduler is running."""

    def __init__(self, app: Any, *, lazy: bool = False, **options: Any) -> None:
        conf = app.conf
        self._policy = LeasePolicy(ttl=conf.get("politics_lease_ttl", 10.0))
        catch_up = conf.get("politics_catch_up", max(60.0, 3 * self._policy.ttl))
        if catch_up is None:
            raise BadPolicy("politics_catch_up must be a duration, not None")
        self._catch_up = to_seconds(catch_up, "politics_catch_up", maximum=YEAR_SECONDS)
        self._inner = _inner_scheduler_class(conf)(app=app, lazy=lazy, **options)
        self._inner.connection = _connection_with_timeouts(app, max(BROKER_TIMEOUT_SECONDS, self._policy.ttl))
        super().__init__(app, max_interval=self._inner.max_interval, lazy=True)
        group = conf.get("politics_group") or f"{app.main or 'celery'}.beat"
        self._register = find_store(conf.get("politics_store")).shard(group)
        self._candidate = Candidate(self._register, group, self._policy)
        self._agenda = BeatAgenda(self._inner, last_run, self._catch_up)
        self._term: LeaseTerm | None = None  # None on a standby; a lost term stays until `_lead` notices
        self._hints: Hints | None = None
        self._clock = SystemClock()
        self._log_throttle = LogThrottle(log, self._clock)
        self._rejected_since: dict[str, float] = {}  # per entry, when the broker started rejecting its tasks
        self._ticking = False  # whether `tick` is running
        self._unwritten = False  # whether the last send is not yet in the record
        self._last_tick_at = 0.0  # when `tick` was last called; `_watch` reads it to detect a hang

    @property
    def schedule(self) -> Any:
        """The wrapped scheduler's entries, by name."""
        return self._inner.schedule

    @schedule.setter
    def schedule(self, entries: Any) -> None:
        self._inner.schedule = entries

    @property
    def info(self) -> str:
        """The banner that `celery beat` prints at start-up."""
        return f"    . lease -> {self._candidate.name}, {self._policy.ttl:g} s\n{self._inner.info}".rstrip()

    def sync(self) -> None:
        """Save the wrapped scheduler's state."""
        self._inner.sync()

    def close(self) -> None:
        """Release the lease, so that another beat takes over immediately.

        Celery also calls this from a signal handler, possibly while `tick` holds a lock. That call does nothing, and
        Celery calls again after `tick` returns.
        """
        if self._ticking:
            return
        try:
            self._hand_over()
        finally:
            if self._hints:
                self._hints.close()
            self._inner.close()

    def tick(self, *_: Any, **__: Any) -> float:
        """Campaign, send the next due tick or wait for one. Always returns 0, so that Celery does not sleep.

        A standby campaigns here for one second at a time, so there is no background thread to handle on fork or exit.
        """
        self._last_tick_at = self._clock.now()
        self._ticking = True
        try:
            if self._term is None:
                self._term = self._campaign()
            if self._term is not None:
                self._lead(self._term)
            return 0.0
        finally:
            self._ticking = False

    def _campaign(self) -> LeaseTerm | None:
        """Campaign briefly, and return the term if elected."""
        # Keep the change notification stream open between campaigns.
        self._hints = self._hints or self._register.watch(self._candidate.name, lambda: None)
        try:
            term = self._candidate.campaign(MAX_TICK_SECONDS, plan=self._plan)
        except NotElected:
            return None
        except BadRecord as exc:
            if self._log_throttle.due(str(exc)):
                log.error("%s: %s", self._candidate.name, exc)
            threading.Event().wait(self._policy.poll)
            return None
        log.info("%s: this beat is the leader (fence %d)", term.name, term.fence)
        threading.Thread(target=self._watch, args=(term, threading.get_ident()), daemon=True).start()
        self._unwritten = False
        forget_cached_rows(self._inner)
        self._agenda.start_over()
        self._warn_if_clock_lags()
        return term

    def _watch(self, term: LeaseTerm, thread: int) -> None:
        """Resign if `tick` hangs, e.g. on the entries' database. Otherwise we would keep the lease and send nothing."""
        timeout = max(HANG_TIMEOUT_SECONDS, 3 * self._policy.ttl)
        while not term.lost.wait(max(0.0, self._last_tick_at + timeout - self._clock.now())):
            if self._clock.now() >= self._last_tick_at + timeout:
                log.error("%s: this beat is stuck: resigning%s", term.name, describe_stack(thread))
                term.resign()

    def _plan(self, view: View) -> Note | None:
        """Read the position from the lease record, and decide whether to take over.

        Return None to wait, or else the function that supplies the metadata for each write of the record.
        """
        self._agenda.learn(Position.read(view.record.note) if view.record else None)
        if self._agenda.position is None and view.record is not None:
            # The record has no position, so it may be the vacant one that replaces a lost record. Other beats may still
            # remember the position, so give them one lease TTL to win first. That is unnecessary if the store is
            # certain that it has lost nothing recently.
            head_start_ends = view.free_at(self._policy) + self._policy.ttl
            recent_seconds = 2 * self._policy.ttl  # the wait for a vacant record, plus the head start
            if self._clock.now() < head_start_ends and not self._register.remembers(recent_seconds):
                return None
        return self._metadata

    def _metadata(self, _now: float) -> Mapping[str, Any]:
        """Return the metadata for every write of the record.

        If no position is known, the schedule starts with the write that takes the lease. Renewals run on another
        thread, so they only read the position: storing it back could undo a step that `tick` has just made.
        """
        if self._agenda.position is None:
            self._agenda.position = Position.first(_wall_microseconds())
        return self._agenda.position.note()

    def _warn_if_clock_lags(self) -> None:
        position = self._agenda.position
        if position is None:
            return
        ahead = (position.at - _wall_microseconds()) / 1e6
        if ahead > self._catch_up:
            log.warning(
                "%s: ticks have been sent up to %s, and this host's clock is %.0f s behind that: nothing will be sent "
                "until then; if the other clock was wrong, stop all beats and restart them with a new politics_group",
                self._candidate.name,
                to_datetime(position.at, self.app.timezone).isoformat(),
                ahead,
            )

    def _hand_over(self) -> None:
        term = self._term
        self._term = None
        if term is None:
            self._candidate.withdraw()  # a signal may have interrupted the campaign just after it won the lease
        else:
            term.resign()

    def _lead(self, term: LeaseTerm) -> None:
        """Record the last send, then send the next due tick or wait for one."""
        if term.lost.is_set():
            log.warning("%s: this beat is now a standby: %s", term.name, term.reason)
            self._step_back()
            return
        outage_errors: tuple[type[Exception], ...] = (OperationalError, *database_errors())
        try:
            if self._unwritten:
                term.proclaim(self._metadata)
                self._unwritten = False
            entry_or_seconds = self._agenda.next(_wall_microseconds())
            if not isinstance(entry_or_seconds, float):
                self._send(term, entry_or_seconds)
                self._log_throttle.clear()
                return
            wait = entry_or_seconds
        except LeadershipLost:
            return
        except StoreUnavailable as exc:
            self._log_delay(exc)  # send nothing more until the last tick is recorded
            wait = self._policy.retry_every
        except outage_errors as exc:
            self._log_delay(exc)
            self._step_back()  # the tick is still unsent, and another beat may reach the broker or the database
            return
        if self._inner.should_sync():
            self._inner._do_sync()  # unlike `sync`, this also resets what `should_sync` counts
        term.lost.wait(min(wait, self.max_interval, MAX_TICK_SECONDS))  # a handover request ends this wait

    def _step_back(self) -> None:
        """Resign, and give other beats time to take the lease."""
        self._hand_over()
        threading.Event().wait(2 * self._policy.poll)

    def _log_delay(self, exc: Exception) -> None:
        if self._log_throttle.due(type(exc).__name__):
            log.warning("%s: sending is delayed: %s", self._candidate.name, exc)

    def _send(self, term: LeaseTerm, entry: Any) -> None:
        """Send one tick of the current batch.

        Raises:
            LeadershipLost: the term has ended, and nothing was sent.
            OperationalError: the broker is unreachable or rejected the task. The tick remains unsent.
        """
        producer = _connect(self._inner)
        with _deferring_signals():
            term.check()
            position = self._agenda.position
            assert position is not None
            if self._is_too_late(entry, position.at):
                log.info("%s: skipping %s, which is too late", term.name, entry.name)
            else:
                self._apply(entry, producer, self._agenda.tick_of(entry))
                log.info("%s: sent %s (%s)", term.name, entry.name, entry.task)
                self._agenda.reserved(self._reserve(entry, to_datetime(position.at, UTC)))
            self._agenda.sent()
            self._unwritten = True

    def _reserve(self, entry: Any, tick: datetime) -> Any:
        """Tell the wrapped scheduler that an entry was sent, and return the updated entry."""
        if not is_row(entry):
            return self._inner.reserve(entry)
        if isinstance(entry.schedule, solar):
            tick += timedelta(seconds=1)  # a search from the event itself may find it again, microseconds later
        return save_run(self._inner, entry, tick)

    def _apply(self, entry: Any, producer: Any, tick: datetime) -> None:
        """Publish a task. Its `politics_tick` header is the tick's time, which is the same for a duplicate.

        Raises:
            OperationalError: a retry may succeed.
        """
        options = entry.options
        try:
            headers = {**(options.get("headers") or {}), "politics_tick": tick.isoformat()}
            entry.options = {"retry": False, **options, "headers": headers}
            with denied_join_result():  # do not subscribe to the result: that may block, and beat never reads it
                self._inner.apply_async(entry, producer=producer, advance=False)
            self._rejected_since.pop(entry.name, None)
        except Exception as exc:
            cause = exc.__context__ if isinstance(exc, SchedulingError) else exc
            self._raise_if_transient(entry.name, cause)
            # Celery also continues after such an error.
            log.exception("%s: skipping %s: %s", self._candidate.name, entry.name, exc)
        finally:
            entry.options = options

    def _raise_if_transient(self, name: str, exc: BaseException | None) -> None:
        """Raise `OperationalError` if the broker is unreachable, or has rejected this entry for less than one TTL."""
        connection = self._inner.connection
        if not isinstance(exc, _broker_errors(connection)):
            return
        _disconnect(self._inner)
        with connection.clone() as another:
            another.ensure_connection(max_retries=1, interval_start=0)  # raises if the broker is unreachable
        now = self._clock.now()
        rejected_since = self._rejected_since.setdefault(name, now)
        if now < rejected_since + self._policy.ttl:
            raise OperationalError(f"{name}: {exc}") from exc

    def _is_too_late(self, entry: Any, at: int) -> bool:
        deadline = self.app.conf.beat_cron_starting_deadline
        return (
            deadline is not None
            and isinstance(entry.schedule, crontab)
            and _wall_microseconds() - at > microseconds(deadline)
        )


def _connection_with_timeouts(app: Any, seconds: float) -> Any:
    """Return a broker connection with socket timeouts, unless the app configures its own.

    Celery's default would block forever while this beat keeps the lease.
    """
    connection = app.connection_for_write()
    names = {"redis": ("socket_timeout",), "py-amqp": ("read_timeout", "write_timeout")}
    options = dict.fromkeys(names.get(connection.transport.driver_name, ()), seconds)
    return app.connection_for_write(transport_options=options | app.conf.broker_transport_options)


def _broker_errors(connection: Any) -> tuple[type[Exception], ...]:
    return OperationalError, *connection.connection_errors, *connection.channel_errors


def _connect(scheduler: Any) -> Any:
    """Return the scheduler's producer, once the broker has responded on its connection.

    Raises:
        OperationalError: the broker is unreachable, or does not let us in.
    """
    connection = scheduler.connection
    try:
        connection.ensure_connection(max_retries=1, interval_start=0)
        producer = scheduler.producer
        driver = connection.transport.driver_name
        ping_with_reconnect = connection.ensure(
            producer, lambda: _ping_broker(driver, producer.channel), max_retries=1, interval_start=0
        )
        ping_with_reconnect()
    except _broker_errors(connection) as exc:
        _disconnect(scheduler)
        raise OperationalError(str(exc)) from exc
    return producer


def _disconnect(scheduler: Any) -> None:
    """Drop the connection and the cached producer after an error.

    The producer would keep its closed channel for good. The connection may lead to a server that has become a replica.
    """
    scheduler.connection.collect()
    vars(scheduler).pop("producer", None)


def _ping_broker(driver: str, channel: Any) -> None:
    """Check that the broker responds before sending a task.

    A write to a dead connection would count as sent. A stalled broker could also accept an unconfirmed task, and every
    retry of it, when it resumes.
    """
    if driver == "redis":
        channel.client.ping()
    elif driver == "py-amqp":
        channel.basic_qos(prefetch_size=0, prefetch_count=0, a_global=False)  # AMQP has no ping; this sets no limit


def _inner_scheduler_class(conf: Any) -> Any:
    """Return the scheduler class that supplies the entries. Celery's short names are accepted.

    Raises:
        BadPolicy: `politics_beat_scheduler` is not a scheduler, or is `LeaderScheduler` itself.
    """
    short = dict(load_extension_class_names("celery.beat_schedulers"))
    name = conf.get("politics_beat_scheduler")
    if name:
        wrapped = symbol_by_name(name, aliases=short)
        if not callable(wrapped):
            raise BadPolicy(f"politics_beat_scheduler: {name!r} is not a scheduler. Short names: {sorted(short)}")
        if _is_leader_scheduler(wrapped):
            raise BadPolicy("politics_beat_scheduler must name another scheduler, the one that supplies the entries")
    else:
        wrapped = symbol_by_name(conf.beat_scheduler, aliases=short)
        # `PersistentScheduler` is Celery's default, whose file we do not need.
        if _is_leader_scheduler(wrapped) or wrapped is PersistentScheduler:
            return Scheduler
    return wrapped


def _is_leader_scheduler(scheduler: Any) -> bool:
    return isinstance(scheduler, type) and issubclass(scheduler, LeaderScheduler)


def _wall_microseconds() -> int:
    """Return the wall clock in microseconds. See `tick_ms` for when a second starts."""
    return 1000 * tick_ms()


@contextlib.contextmanager
def _deferring_signals() -> Iterator[None]:
    """Defer the first SIGTERM or SIGINT until the block ends.

    Celery's handlers raise at an arbitrary point, which would leave it unknown whether the tick was sent. This is only
    needed, and only possible, on the main thread.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    received: list[int] = []
    handlers: dict[int, Any] = {}

    def defer(number: int, _frame: FrameType | None) -> None:
        received.append(number)
        restore()  # so that a second signal takes effect immediately

    def restore() -> None:
        for number, handler in handlers.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    for stop in (signal.SIGTERM, signal.SIGINT):
        handlers[stop] = signal.signal(stop, defer)
    try:
        yield
    finally:
        restore()
        if received:
            signal.raise_signal(received[0])
