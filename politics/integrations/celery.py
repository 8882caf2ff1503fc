"""Several processes of `celery beat`, one of which sends. Start each with this scheduler:

    celery -A app beat -S politics.integrations.celery:LeaderScheduler

Needs the extra `celery`. Settings of the app, all optional:

`politics_store`: the URL of the store; by default `$POLITICS_STORE`, else a file of this user on this machine.
`politics_group`: the name of the lease; by default the name of the app and `.beat`.
`politics_lease_ttl`: seconds after which a beat that fell silent is replaced; 10 by default.
`politics_catch_up`: missed ticks that are at most this many seconds old are all sent, of older ones one for each entry;
by default three leases, at least a minute.
`politics_beat_scheduler`: the scheduler that has the entries, as in `django`; by default the `beat_scheduler` of the
app, else Celery's, which has them in memory. What it keeps of the ticks that were sent is ignored: see `beat_record`.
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
    raise ModuleNotFoundError("the scheduler for Celery needs a library: pip install celery", name=exc.name) from exc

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
from election.durations import Duration, total_seconds
from election.errors import BadRecord
from election.register import Hints
from election.retries import LogThrottle
from election.rules import View
from election.term import Note
from politics.integrations.beat_agenda import YEAR, BeatAgenda, microseconds, moment
from politics.integrations.beat_record import Position, last_of_interval
from politics.runtime.time_limits import describe_stack
from politics.settings import find_store
from politics.worker.agenda import tick_ms

log = logging.getLogger("politics")

HOUR = timedelta(hours=1)

SILENCE = 5.0
"""Seconds within which the broker must answer, or one lease if that is longer."""
HANG = 60.0
"""Seconds, or three leases if these are longer, after which a beat that hangs hands over."""
LOOK = 1.0
"""Seconds after which `tick` returns at the latest, so that Celery can end the scheduler."""


def last_run(when: Any, since: int, sent: int, zone: Any) -> datetime:
    """Return the `last_run_at` from which a schedule finds its next tick, if all of its ticks up to `sent` were sent.

    For a crontab this is usually `sent` itself. Its next tick is the same from there as from its last tick.

    Args:
        when: the schedule of an entry.
        since: when intervals began, in microseconds since 1970.
        sent: up to when all ticks were sent, in microseconds since 1970.
        zone: the time zone of the app.
    """
    until = moment(sent, UTC)
    if isinstance(when, solar):
        # The instant of a sunset depends, by some microseconds, on where its search begins. So we always search from
        # midnight.
        return _last_before(when, until.replace(hour=0, minute=0, second=0, microsecond=0), until, zone, HOUR * 12)
    if (
        isinstance(when, crontab)
        and until.astimezone(zone).utcoffset() != (until - HOUR * 3).astimezone(zone).utcoffset()
    ):
        # The clocks were changed within these hours. A crontab that counts from after the change would skip a time of
        # day that was missing, and repeat one that came twice.
        return _last_before(when, until - HOUR * 3, until, zone, timedelta())
    if not isinstance(when, schedule) or when.run_every <= timedelta():
        return moment(sent, zone)
    if not when.relative:
        return moment(last_of_interval(when.run_every // timedelta(microseconds=1), since, sent), UTC)
    # A relative interval begins at a full minute, hour or day of the local clock. Its steps are counted on that clock.
    step = delta_resolution(datetime.min + when.run_every, when.run_every) - datetime.min
    start = delta_resolution(moment(since, zone), when.run_every).replace(microsecond=0)
    last: datetime = start + (moment(sent, zone) - start) // step * step
    return last


def _last_before(when: Any, start: datetime, until: datetime, zone: Any, apart: timedelta) -> datetime:
    """Return the last event up to `until`, searched from `start`; `start` if there is none.

    Each search begins `apart` after the event before.
    """
    before, now = when.nowfun, start
    try:
        when.nowfun = lambda: now.astimezone(zone)
        while now < (event := now + when.remaining_estimate(now.astimezone(zone))) <= until:
            now = event + apart
    finally:
        when.nowfun = before
    return now.astimezone(zone)


class LeaderScheduler(Scheduler):
    """The scheduler of `celery beat`. Of several processes that run it, the one that has the lease sends.

    The lease's record says what was sent, so the next leader goes on exactly there. No tick is left out. Only the tick
    that was under way when its sender was killed or lost the lease may be sent twice: the task can recognise it by its
    header `politics_tick`. Constructing does no I/O; the process that calls `tick` is the candidate.

    The record is written after each tick, and not before. Otherwise a leader that dies in between would lose the tick,
    or each handover would send the last one again. It would cost as many writes.

    Raises:
        BadPolicy, BadStoreURL: a setting is wrong.
    """

    lock_key = None
    """RedBeat, once imported, looks here for the name of its own lock, whichever scheduler runs."""

    def __init__(self, app: Any, *, lazy: bool = False, **options: Any) -> None:
        conf = app.conf
        self._policy = LeasePolicy(ttl=conf.get("politics_lease_ttl", 10.0))
        self._catch_up = _checked(conf.get("politics_catch_up", max(60.0, 3 * self._policy.ttl)))
        self._inner = _scheduler_of_entries(conf)(app=app, lazy=lazy, **options)
        self._inner.connection = _impatient(app, max(SILENCE, self._policy.ttl))
        super().__init__(app, max_interval=self._inner.max_interval, lazy=True)
        group = conf.get("politics_group") or f"{app.main or 'celery'}.beat"
        self._register = find_store(conf.get("politics_store")).shard(group)
        self._candidate = Candidate(self._register, group, self._policy)
        self._agenda = BeatAgenda(self._inner, last_run, self._catch_up)
        self._term: LeaseTerm | None = None
        self._hints: Hints | None = None
        self._clock = SystemClock()
        self._trouble = LogThrottle(log, self._clock)
        self._refused: dict[str, float] = {}  # since when the broker has refused the tasks of an entry
        self._ticking = self._unwritten = False
        self._ticked = 0.0  # when `tick` was called last

    @property
    def schedule(self) -> Any:
        """The entries by name: those of the scheduler that this one wraps."""
        return self._inner.schedule

    @schedule.setter
    def schedule(self, entries: Any) -> None:
        self._inner.schedule = entries

    @property
    def info(self) -> str:
        """What `celery beat` prints at its start."""
        return f"    . lease -> {self._candidate.name}, {self._policy.ttl:g} s\n{self._inner.info}".rstrip()

    def sync(self) -> None:
        """Let the wrapped scheduler save what it keeps."""
        self._inner.sync()

    def close(self) -> None:
        """Hand over, so that another beat sends at once.

        Celery also calls this in the handler of a signal, perhaps in the middle of `tick`, which may hold a lock. Then
        this does nothing, and Celery calls it again when `tick` is over.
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
        """Campaign for the lease, or send what is due, or wait until something is. Return 0: Celery need not wait.

        A standby campaigns here, for a second at a time. So there is no thread to fork or to end.
        """
        self._ticking, self._ticked = True, self._clock.now()
        try:
            if self._term is None:
                self._term = self._campaign()
            if self._term is not None:
                self._lead(self._term)
            return 0.0
        finally:
            self._ticking = False

    def _campaign(self) -> LeaseTerm | None:
        """Campaign for `LOOK` seconds; return the term if we are elected."""
        # This keeps the stream of hints open, to which one campaign after another listens.
        self._hints = self._hints or self._register.watch(self._candidate.name, lambda: None)
        try:
            term = self._candidate.campaign(LOOK, plan=self._plan)
        except NotElected:
            return None
        except BadRecord as exc:
            if self._trouble.due(str(exc)):
                log.error("%s: %s", self._candidate.name, exc)
            threading.Event().wait(self._policy.poll)
            return None
        log.info("%s: this beat sends (fence %d)", term.name, term.fence)
        threading.Thread(target=self._watch, args=(term, threading.get_ident()), daemon=True).start()
        self._unwritten = False
        self._agenda.start_over()
        self._say_who_is_ahead()
        return term

    def _watch(self, term: LeaseTerm, thread: int) -> None:
        """Hand over if `tick` does not return, say because the database that has the entries does not answer.

        This beat would keep the lease otherwise, and no beat would send.
        """
        patience = max(HANG, 3 * self._policy.ttl)
        while not term.lost.wait(max(0.0, self._ticked + patience - self._clock.now())):
            if self._clock.now() >= self._ticked + patience:
                log.error("%s: this beat hangs, and hands over%s", term.name, describe_stack(thread))
                term.resign()

    def _plan(self, view: View) -> Note | None:
        """Learn from the record what was sent. The takeover writes the same again."""
        self._agenda.learn(Position.read(view.record.note) if view.record else None)
        if self._agenda.position is None and view.record is not None:
            # Unless the store is certain that nothing was lost, it may have lost the record. Other beats may remember
            # what was sent, and we do not. So they come first: we wait until the lease was free for its own length.
            free_at = view.free_at(self._policy)
            if self._clock.now() < free_at + self._policy.ttl and not self._register.remembers(2 * self._policy.ttl):
                return None
        return self._note

    def _note(self, _now: float) -> Mapping[str, Any]:
        """Return the metadata for each write of the record, renewals too. Any thread may call this."""
        position = self._agenda.position = self._agenda.position or Position.first(_wall())
        return position.note()

    def _say_who_is_ahead(self) -> None:
        position = self._agenda.position
        if position and (ahead := (position.at - _wall()) / 1e6) > self._catch_up:
            log.warning(
                "%s: ticks were sent up to %s, and the clock of this machine is %.0f s behind that: none is sent "
                "before then. If the other clock was wrong, stop all beats and start them with another politics_group",
                self._candidate.name,
                moment(position.at, self.app.timezone).isoformat(),
                ahead,
            )

    def _hand_over(self) -> None:
        term, self._term = self._term, None
        if term is None:
            self._candidate.withdraw()  # a signal may have ended the campaign just when it had taken the lease
        else:
            term.resign()

    def _lead(self, term: LeaseTerm) -> None:
        """Write down what was sent. Then send the next tick that is due, or wait until one is."""
        if term.lost.is_set():
            log.warning("%s: this beat stands by: %s", term.name, term.reason)
            self._step_back()
            return
        try:
            if self._unwritten:
                term.proclaim(self._note)
                self._unwritten = False
            found = self._agenda.next(_wall())
            if not isinstance(found, float):
                self._send(term, found)
                self._trouble.clear()
                return
        except LeadershipLost:
            return
        except StoreUnavailable as exc:
            self._put_off(exc)  # we send no other tick before the record has the last one
            found = self._policy.retry_every
        except OperationalError as exc:
            self._put_off(exc)
            self._step_back()  # the tick is still to be sent, and another beat may reach the broker
            return
        if self._inner.should_sync():
            self._inner._do_sync()
        term.lost.wait(min(found, self.max_interval, LOOK))  # a request to hand over ends this wait at once

    def _step_back(self) -> None:
        """Hand over, and leave other beats the time to take the lease."""
        self._hand_over()
        threading.Event().wait(2 * self._policy.poll)

    def _put_off(self, exc: Exception) -> None:
        if self._trouble.due(type(exc).__name__):
            log.warning("%s: sending is put off: %s", self._candidate.name, exc)

    def _send(self, term: LeaseTerm, entry: Any) -> None:
        """Send a tick that is under way, if this beat still leads.

        Raises:
            LeadershipLost: it does not lead any more, and nothing was sent.
            OperationalError: the broker did not answer, or refused the task; the tick is still to be sent.
        """
        connection = self._inner.connection
        connection.ensure_connection(max_retries=1, interval_start=0)
        producer = self._inner.producer
        driver = connection.transport.driver_name
        connection.ensure(producer, lambda: _greet(driver, producer.channel), max_retries=1, interval_start=0)()
        with _undisturbed():
            term.check()
            position = self._agenda.position
            assert position is not None
            if late := self._is_too_late(entry, position.at):
                log.info("%s: %s is too late, and left out", term.name, entry.name)
            else:
                self._apply(entry, producer, moment(position.at, UTC))
                log.info("%s: sent %s (%s)", term.name, entry.name, entry.task)
            self._agenda.sent()
            self._unwritten = True
        if not late:
            self._agenda.reserved(self._inner.reserve(entry))

    def _apply(self, entry: Any, producer: Any, tick: datetime) -> None:
        """Send a task. Its header `politics_tick` is the instant of the tick, the same if the tick is sent again.

        Raises:
            OperationalError: another try may help.
        """
        options = entry.options
        try:
            headers = {**(options.get("headers") or {}), "politics_tick": tick.isoformat()}
            entry.options = {"retry": False, **options, "headers": headers}
            with denied_join_result():  # it would listen for results, which may block, and which no beat reads
                self._inner.apply_async(entry, producer=producer, advance=False)
            self._refused.pop(entry.name, None)
        except Exception as exc:
            cause = exc.__context__ if isinstance(exc, SchedulingError) else exc
            self._raise_if_it_may_help_to_wait(entry.name, cause)
            # Celery goes on after this, too.
            log.exception("%s: %s is left out: %s", self._candidate.name, entry.name, exc)
        finally:
            entry.options = options

    def _raise_if_it_may_help_to_wait(self, name: str, exc: BaseException | None) -> None:
        """Raise `OperationalError` if the broker does not answer, or has refused this entry for less than a lease."""
        connection = self._inner.connection
        if not isinstance(exc, (OperationalError, *connection.connection_errors, *connection.channel_errors)):
            return
        with connection.clone() as another:
            another.ensure_connection(max_retries=1, interval_start=0)
        now = self._clock.now()
        if now < self._refused.setdefault(name, now) + self._policy.ttl:
            raise OperationalError(f"{name}: {exc}") from exc

    def _is_too_late(self, entry: Any, at: int) -> bool:
        deadline = self.app.conf.beat_cron_starting_deadline
        return deadline is not None and isinstance(entry.schedule, crontab) and _wall() - at > microseconds(deadline)


def _impatient(app: Any, seconds: float) -> Any:
    """Return a connection to the broker that fails when there is no answer, unless the app says otherwise.

    Celery's would wait for ever, and this beat would keep the lease meanwhile.
    """
    connection = app.connection_for_write()
    names = {"redis": ("socket_timeout",), "py-amqp": ("read_timeout", "write_timeout")}
    options = dict.fromkeys(names.get(connection.transport.driver_name, ()), seconds)
    return app.connection_for_write(transport_options=options | app.conf.broker_transport_options)


def _greet(driver: str, channel: Any) -> None:
    """Have the broker answer something that changes nothing.

    What is written into a dead connection would be taken for sent. And what a broker that stands still has not
    answered, it may still take when it goes on: a task then, and each repetition of it.
    """
    if driver == "redis":
        channel.client.ping()
    elif driver == "py-amqp":
        channel.basic_qos(0, 0, False)


def _scheduler_of_entries(conf: Any) -> Any:
    """Return the scheduler that says which entries there are. It may be named by a short name, as on Celery's own line.

    Raises:
        BadPolicy: `politics_beat_scheduler` names none, or this one.
    """
    short = dict(load_extension_class_names("celery.beat_schedulers"))
    if name := conf.get("politics_beat_scheduler"):
        wrapped = symbol_by_name(name, aliases=short)
        if not callable(wrapped):
            raise BadPolicy(f"politics_beat_scheduler: {name!r} is no scheduler; short names here: {sorted(short)}")
        if _is_ours(wrapped):
            raise BadPolicy("politics_beat_scheduler must name another scheduler, which says what entries there are")
    else:
        wrapped = symbol_by_name(conf.beat_scheduler, aliases=short)
        if _is_ours(wrapped) or wrapped is PersistentScheduler:  # Celery's default, whose file we do not need
            return Scheduler
    return wrapped


def _is_ours(scheduler: Any) -> bool:
    return isinstance(scheduler, type) and issubclass(scheduler, LeaderScheduler)


def _checked(duration: Duration) -> float:
    seconds = total_seconds(duration)
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds <= YEAR:
        raise BadPolicy(f"politics_catch_up must be between 0 and {YEAR:g} seconds, not {seconds!r}")
    return seconds


def _wall() -> int:
    """Return the wall clock in microseconds. A second begins when all clocks show it: see `tick_ms`."""
    return 1000 * tick_ms()


@contextlib.contextmanager
def _undisturbed() -> Iterator[None]:
    """Put off SIGTERM and Ctrl-C while one tick is sent. A second signal is not put off.

    Celery's handlers raise an exception wherever the code is, and we would not know whether the tick was sent. Only the
    main thread receives signals, and may set their handlers.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    heard: list[int] = []
    handlers: dict[int, Any] = {}

    def put_off(number: int, _frame: FrameType | None) -> None:
        heard.append(number)
        restore()

    def restore() -> None:
        for number, handler in handlers.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    for stop in (signal.SIGTERM, signal.SIGINT):
        handlers[stop] = signal.signal(stop, put_off)
    try:
        yield
    finally:
        restore()
        for number in heard[:1]:
            signal.raise_signal(number)
