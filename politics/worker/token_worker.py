"""`TokenWorker`: of many identical daemons, one does the work. The idea is from the Ruby gem Politics."""

import functools
import inspect
import logging
from collections.abc import Callable, Container, Sequence
from dataclasses import replace
from datetime import timedelta
from operator import attrgetter
from typing import Any, ClassVar, Generic, TypedDict, TypeVar, Unpack

from election import BadPolicy, Candidate, Event, LeasePolicy, Register
from election.durations import Duration
from election.events import OnEvent
from election.stores import address_of
from politics._compat.subclasses import SCHEDULE_OPTIONS, calls_super, is_application_attribute, may_be_application_name
from politics.peers.member import Member, check_member, set_options, with_options_signature
from politics.runtime.awaitable_results import awaiting_result
from politics.runtime.daemon import Daemon, process, reject_concurrent_start
from politics.runtime.ignored_settings import log_warning, snapshot, warn_ignored
from politics.runtime.validation import (
    METHODS,
    as_seconds,
    check_arguments,
    check_duration,
    check_misspellings,
    check_not_in_event_loop,
    check_plain_callables,
    check_policies,
    time_limit_of,
    warn_if_class_redefined,
)
from politics.settings import choose_store, open_store
from politics.worker.agenda import Agenda, SlotAgenda, TickAgenda
from politics.worker.campaign import TokenRun
from politics.worker.cron.schedule import Cron
from politics.worker.cron.ticks import TickPolicy, make_rules
from politics.worker.executor import Work
from politics.worker.term import Term

log = logging.getLogger("politics")

IGNORED_BECAUSE = {
    "schedule": "it is not a cron expression in a string, so the worker runs every iteration_length seconds",
    "on_error": "it is neither 'done' nor 'retry'",
    **dict.fromkeys(SCHEDULE_OPTIONS, "it only applies to a worker with a schedule"),
}
"""Settings whose names a subclass may use for something else, with the reason that the warning then gives."""

W = TypeVar("W", bound=Callable[..., object])
_perform = attrgetter("perform")  # untyped, since each kind of worker calls it with other arguments


class WorkerOptions(TypedDict, total=False):
    """The keyword arguments of a `TokenWorker`, whose docstring says what they mean.

    Give a new one a name that hardly any program uses for a class attribute of its own. An attribute with the same name
    would be taken for the setting, and one with a similar name may be refused as a misspelling.
    """

    group: str | None
    iteration_length: Duration | None
    schedule: str | None
    timezone: str | None
    catch_up: str | None
    deadline: Duration | None
    jitter: Duration | None
    servers: Sequence[str] | None
    store: str | Register | None
    lease_ttl: Duration | None
    sticky: bool | None
    on_failover: str | None
    on_error: str | None
    time_limit: Duration | None
    grace: Duration | None
    on_event: OnEvent | None
    announce: bool | None


CLI_OPTIONS = {
    "group": ("NAME", "The group; its members elect one leader."),
    "iteration_length": ("SECONDS", "Seconds from one slot of work to the next."),
    "schedule": ("CRON", "When to work: a cron expression in quotes, or @daily and the like."),
    "timezone": ("NAME", "The time zone of the schedule."),
    "lease_ttl": ("SECONDS", "A silent leader is replaced after this time."),
    "sticky": ("", "Keep a healthy leader from slot to slot, or elect anew for each."),
    "on_failover": ("rerun|skip", "A slot that a leader left unfinished: rerun or skip it."),
    "on_error": ("done|retry", "A slot whose work raises an error: it is done, or another worker retries it."),
    "time_limit": ("SECONDS", "Work that takes longer has failed; if it hangs, another worker takes over."),
}
"""The `WorkerOptions` that `politics run` has too, each with the name of its value and the help text."""


class GroupWorker(Member, Daemon, Generic[W]):
    """What `TokenWorker` and `StaticQueueWorker` have in common: the settings, the hooks, and how they are run.

    See `TokenWorker` for the settings. `W` is the type of the work.
    """

    iteration_length: Duration = 60.0
    schedule: str | None = None
    timezone: str = "UTC"
    catch_up: str = "latest"
    deadline: Duration | None = None
    jitter: Duration = 0.0
    sticky: bool = False
    on_failover: str = "rerun"
    on_error: str = "done"
    time_limit: Duration | None = None
    _run: TokenRun | None = None
    _predates_schedules = False
    _read_by_constructor = ("group", "servers", "store", "lease_ttl", "time_limit", "schedule", *SCHEDULE_OPTIONS)
    _read_at_start: ClassVar[tuple[str, ...]] = (
        "iteration_length", "sticky", "on_failover", "on_error", "grace", "announce"
    )  # fmt: skip

    @with_options_signature
    def __init__(self, **options: Unpack[WorkerOptions]) -> None:
        given = set_options(self, options, WorkerOptions)
        is_own = functools.partial(may_be_application_name, self, predates_schedules=self._predates_schedules)
        check_misspellings(self._library_class(), type(self), is_own=is_own)
        for what in ("iteration_length", "grace"):
            check_duration(what, getattr(self, what))
        for what in ("sticky", "announce"):
            setattr(self, what, self._read_switch(what))
        younger = self._younger_settings(given)
        check_policies(self.on_failover, younger.pop("on_error"), "slot")
        self._effective_time_limit = time_limit_of(self, given)
        check_member(self)
        self.policy = LeasePolicy(ttl=as_seconds(self.lease_ttl, "lease_ttl"))
        self._tick_rules = self._read_schedule(**younger)
        self._register = open_store(choose_store(self.store, self.servers))
        self._init_process_state()
        self._record_settings()

    def _read_switch(self, what: str) -> bool:
        switch = getattr(self, what)
        if isinstance(switch, str) and switch.lower() in ("0", "no", "off", "false"):  # a text counts as true
            raise BadPolicy(f"{what} must be True or False, not {switch!r}")
        if not isinstance(switch, bool):
            log_warning(f"{type(self).__name__}.{what} is {switch!r}, which counts as {bool(switch)}: use a bool")
        return bool(switch)

    def _check_reassigned_settings(self) -> None:
        """Warn about invalid settings that were assigned between `__init__` and the start."""
        in_use, now = self._settings_in_use or {}, snapshot(self, self._read_at_start)
        changed = {name for name, value in now.items() if value != in_use.get(name, value)}
        try:
            for what in changed & {"sticky", "announce"}:
                self._read_switch(what)
            if changed & {"on_failover", "on_error"}:
                check_policies(self.on_failover, self.on_error, "slot")
        except BadPolicy as exc:
            log_warning(f"{type(self).__name__} was given an invalid setting after __init__: {exc}")
        if "iteration_length" in changed and self._tick_rules:
            warn_ignored(self, "iteration_length", "the worker has a schedule")

    def _init_process_state(self) -> None:
        self._candidate = Candidate(
            self._register, self.group, self.policy, on_event=lambda event: self.on_event(event)
        )

    # What subclasses override; all of it is called on the worker's own thread.

    def eligible(self) -> bool:
        """Return whether this worker may lead.

        This is called at each look at the lease, and between two slots of a sticky leader.
        """
        return True

    def on_elected(self, term: Term) -> None:
        """Leadership began."""

    def on_lost(self, term: Term) -> None:
        """Leadership ended, by itself or not; the work has returned."""

    def on_event(self, event: Event) -> object:
        """Something happened, which you may count or show. Several threads call this.

        Return at once: the thread that calls it may be the one that renews leases.
        """

    # Running.

    def process(self, work: W | None = None) -> None:
        """Campaign and work until `stop`, SIGTERM or SIGINT; call it on the main thread to have signals handled.

        The first signal sets `term.lost` and leaves the work `grace` seconds, the second ends the wait at once. If no
        log is configured, one line on standard error says when this worker is elected for the first time.

        Raises:
            RuntimeError: the worker runs already, or this thread runs an event loop, which would stand still.
            BadPolicy: there is no work, or calling it would run nothing; or the class's `__init__` forgot
                `super().__init__()`. The message says which.
            SystemExit: the work raised it, or has not returned within `grace` (status 124), and ends with the process.
        """
        check_not_in_event_loop("process()")
        try:
            process([lambda finished: self._begin(work, finished, aloud=True)])
        finally:
            if self._run and not self._run.alive and calls_super(type(self), "stop"):
                self.stop()  # nothing runs any more, but subclasses clean up in this method

    def start(self, work: W | None = None) -> None:
        """Campaign and work in a thread, and return at once. `with worker:` starts it, and stops it at the end.

        When the interpreter exits, a worker that still runs is stopped as by `stop()`.

        Raises:
            RuntimeError, BadPolicy: as for `process`.
        """
        self._begin(work, lambda: None)

    @classmethod
    def _library_class(cls) -> type:
        """Return `TokenWorker` or `StaticQueueWorker`: the one from which the class of the program is derived."""
        return next(kind for kind in cls.__mro__ if GroupWorker in kind.__bases__)

    @reject_concurrent_start
    def _begin(self, work: W | None, finished: Callable[[], None], aloud: bool = False) -> TokenRun:
        if self.running:
            raise RuntimeError(f"the worker of {self.group!r} runs already")
        name, base = type(self).__name__, self._library_class()
        if not hasattr(self, "_candidate"):
            text = f"{name}.__init__ must call super().__init__(), with the arguments of a {base.__name__}"
            raise BadPolicy(f"{text}; a dataclass does so in __post_init__")
        perform = _perform(self)
        functions = [(method, getattr(self, method)) for method in METHODS if method != "perform"]
        functions.append(("the work", work) if work else ("perform", perform))
        check_plain_callables(name, functions, work=functions[-1][0])
        if work is None and _perform(type(self)) is _perform(base):
            arguments = ", ".join(inspect.signature(perform).parameters)
            raise BadPolicy(f"{name} has no work: override perform({arguments}) or pass process(work)")

        warn_if_class_redefined(self)
        self._check_reassigned_settings()
        self._record_settings()

        def close() -> None:
            if self._register is not self.store:  # a register of the caller's may have other users
                self._register.close()
            finished()

        self._run = self._make_run(work or perform, aloud)
        self._run.foreground = aloud
        return self._run.begin(close)

    def _make_run(self, work: W, aloud: bool) -> TokenRun:
        """Return what `_begin` starts. See `TokenRun` for the arguments."""
        raise NotImplementedError

    def _run_dependencies(self) -> dict[str, Any]:
        """Return what each `TokenRun` of this worker needs."""
        announcer = self._make_announcer(self._candidate) if self.announce else None
        means = {"candidate": self._candidate, "clock": self._clock, "announcer": announcer, "rng": self._jitter_source}
        return {**means, "limit": self._effective_time_limit}

    def _make_agenda(self, *, rerun: bool) -> Agenda:
        """Return the slots, or the ticks of the schedule; `rerun`: those that were interrupted are run again."""
        if self._tick_rules:
            rules, keeper = replace(self._tick_rules, rerun=rerun), self._register.shard(self.group)
            return TickAgenda(rules, self.policy, self._clock, keeper.remembers, address_of(keeper))
        length = check_duration("iteration_length", self.iteration_length)
        return SlotAgenda(length, self.policy, self._clock, rerun=rerun, sticky=self.sticky)

    def _younger_settings(self, given: Container[str]) -> dict[str, Any]:
        """Return the settings that version 0.1.0 did not have.

        A class that was written for that version may have attributes of its own with these names. Then there is a
        warning, and the default counts.

        Args:
            given: the names of the settings that are keyword arguments. Those are always meant.
        """
        found = {}
        for setting in IGNORED_BECAUSE:
            value, default = getattr(self, setting), getattr(GroupWorker, setting)
            # The program's own value may be an array, which gives an array when it is compared.
            same = value is default or (isinstance(value, str | float | int) and value == default)
            guessed = not same and setting not in given
            if guessed and is_application_attribute(self, setting, predates_schedules=self._predates_schedules):
                warn_ignored(self, setting, IGNORED_BECAUSE[setting])
                value = default
            found[setting] = value
        return found

    def _read_schedule(self, schedule: object, **of_schedule: Any) -> TickPolicy | None:
        """Return the rules of the schedule, or None if there is none. The options are `SCHEDULE_OPTIONS`.

        Raises:
            BadPolicy: a setting of the schedule cannot work.
        """
        of_schedule = {name: as_seconds(value, name) for name, value in of_schedule.items()}
        if schedule is None:
            for name, value in of_schedule.items():
                if value != getattr(GroupWorker, name):
                    raise BadPolicy(f"{name}={value!r} is for a schedule, and {type(self).__name__} has none")
            return None
        if not isinstance(schedule, str):
            advice = "use iteration_length for an interval" if isinstance(schedule, timedelta | int | float) else ""
            advice = advice or "write one string such as '0 3 * * *', and check for a stray comma"
            raise BadPolicy(f"schedule {schedule!r} is not a cron expression: {advice}")
        if "iteration_length" in vars(self) or self.iteration_length != GroupWorker.iteration_length:
            raise BadPolicy(
                f"{type(self).__name__} has both schedule={schedule!r} and "
                f"iteration_length={self.iteration_length!r}: choose one"
            )
        cron, rerun = Cron(schedule, of_schedule.pop("timezone")), self.on_failover == "rerun"
        return make_rules(self.group, cron, **of_schedule, lease_ttl=self.policy.ttl, rerun=rerun)

    def __repr__(self) -> str:
        scheduled = isinstance(self.schedule, str)
        length = as_seconds(self.iteration_length, "iteration_length")
        what = f"schedule={self.schedule!r}" if scheduled else f"iteration_length={length:g}"
        return f"<{type(self).__name__} group={self.group!r} {what}>"


class TokenWorker(GroupWorker[Work]):
    """A daemon of which many copies run and one works: every `iteration_length` seconds, or as a `schedule` says.

    Subclass it and override `perform`, or pass the work to `process`. Set class attributes, or pass keyword arguments,
    which override them. Constructing does no I/O. `multiprocessing` can take one that has not started.
    Every duration is a number of seconds or a `timedelta`.

    Args:
        group: the name that all copies share; required, here or on the class. Printable, at most 80 bytes.
        iteration_length: seconds from one slot of work to the next (60). May be hours: a dead leader is replaced
            within `lease_ttl` all the same.
        schedule: instead of `iteration_length`: when to work, as a cron expression of five fields, or of six with
            seconds first, or `@daily` and the like. Each instant is a tick, which is run once.
        timezone: the time zone of the schedule ("UTC").
        catch_up: what to do about ticks that nobody could run in time: "latest" runs the last one (default), "all" runs
            each, the last hundred at most, "skip" none.
        deadline: seconds after which a tick is not begun any more; None: it is begun however late.
        jitter: seconds; each tick begins up to so much later (0). So many groups with one schedule do not all begin at
            the same moment. A hash of group and tick says how much.
        servers: memcached servers, each `host:port`. Several share the groups among them; they are not replicas.
        store: the store's URL, or a `Register`; instead of `servers`. Default: `$POLITICS_STORE`, else a file of this
            user, which elects a leader of this machine.
        lease_ttl: seconds after which a silent leader is replaced (10); the same for the whole group.
        sticky: keep a healthy leader from slot to slot, instead of a new race for each (False).
        on_failover: what to do with a slot that a leader left unfinished: "rerun" (default) or "skip".
        on_error: what to do with a slot whose work raises an error: it is "done" (default), or "retry": it counts as
            interrupted, this worker hands over, and the next leader runs the slot again. The worker that failed pauses
            before it campaigns again, longer with each failure.
        time_limit: seconds that the work of a slot may take; None: as long as it likes (default). Then `term.lost` is
            set, and the slot has failed: see `on_error`. If the work has not returned within `grace` either, another
            worker takes over, and `process` ends with status 124.
        grace: seconds that the work may take to return once it is asked to stop, still renewed (10).
        on_event: called instead of the method of this name.
        announce: tell the other members on this network of this one, and hear them (True).

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
    """

    _predates_schedules = True

    def perform(self, term: Term) -> object:
        """Do the work of one slot or tick; called on the leader, once for each. It may be `async def`, no generator.

        All async work of a worker runs in one event loop. When `term.lost` is set, its task is cancelled.

        Return: the slot is done. Raise `LeadershipLost` (`term.check()` does): it was interrupted. Raise anything
        else: it is logged, `on_error` says what the slot counts as, and the worker lives on.
        """

    def _make_run(self, work: Work, aloud: bool) -> TokenRun:
        check_arguments(type(self).__name__, work, "term")
        agenda = self._make_agenda(rerun=self.on_failover == "rerun")
        return TokenRun(self, awaiting_result(work), agenda, aloud=aloud, **self._run_dependencies())


def process_all(workers: Sequence[Daemon]) -> None:
    """Campaign and work with several workers in one process, as `TokenWorker.process` does with one.

    A signal stops all of them, and so does one that fails.

    Raises:
        RuntimeError, BadPolicy, SystemExit: as for `TokenWorker.process`.
    """
    check_not_in_event_loop("process_all()")
    process([functools.partial(worker._begin, None, aloud=True) for worker in workers])
