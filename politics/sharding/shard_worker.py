"""`ShardWorker`: the work is divided into numbered shards, and identical daemons own a fair part of them each."""

import functools
from collections.abc import Callable, Sequence
from typing import Any, TypedDict, Unpack

from election import BadPolicy, Candidate, Event, LeasePolicy, Register
from election.durations import Duration
from election.events import OnEvent
from election.record import check_name
from politics._compat.subclasses import may_be_application_name
from politics.peers.member import Member, check_member, set_options, with_options_signature
from politics.runtime.awaitable_results import awaiting_result, preload_asyncio
from politics.runtime.daemon import Daemon, process, reject_concurrent_start
from politics.runtime.ignored_settings import warn_ignored
from politics.runtime.validation import (
    as_seconds,
    check_arguments,
    check_duration,
    check_misspellings,
    check_not_in_event_loop,
    check_plain_callables,
    time_limit_of,
    warn_if_class_redefined,
)
from politics.settings import choose_store, open_store
from politics.sharding.balance import shard_lease_name
from politics.sharding.run import ShardPool, ShardWork
from politics.worker.term import Term

METHODS = ("perform", "on_assigned", "on_revoked", "on_event")
TOKEN_WORKER_ONLY = ("schedule", "iteration_length", "sticky", "on_failover", "on_error", "eligible")
MAX_SHARDS = 1024
MAX_WEIGHT = 1000


class ShardOptions(TypedDict, total=False):
    """The keyword arguments of a `ShardWorker`, whose docstring says what they mean."""

    group: str | None
    shards: int | None
    weight: float | None
    servers: Sequence[str] | None
    store: str | Register | None
    lease_ttl: Duration | None
    time_limit: Duration | None
    grace: Duration | None
    on_event: OnEvent | None
    announce: bool | None


class ShardWorker(Member, Daemon):
    """A daemon of which many copies run, and each owns a fair part of the shards 0, 1, 2 … of the work.

    Subclass it and override `perform`. Set class attributes, or pass keyword arguments, which override them.
    Constructing does no I/O. Every duration is a number of seconds or a `timedelta`.

    A shard has one owner at most. When a copy joins or leaves, only the shards move that have to. A copy that dies is
    replaced after `lease_ttl`.

    Args:
        group: the name that all copies share; required, here or on the class. Printable, at most 75 bytes.
        shards: how many shards there are; the same for all copies. From 1 to 1024; required.
        weight: how much this copy can do, compared with others (1). One of weight 2 gets twice as many shards.
        servers: memcached servers, each `host:port`. Each keeps a part of the shards.
        store: the store's URL, or a `Register`; instead of `servers`. Default: `$POLITICS_STORE`, else a file of this
            user, which serves the processes of this machine.
        lease_ttl: seconds after which the shards of a silent copy go to others (10); the same for the whole group.
        time_limit: seconds that a call of `perform` may take, if it is to return; None: as long as it likes (default).
            Then the shard goes to another copy. If the call has not returned within `grace`, `process` ends with
            status 124.
        grace: seconds that the work of a shard may take to return once it is asked to stop, still renewed (10).
        on_event: called instead of the method of this name.
        announce: tell the other members on this network of this one, and hear them (True).

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
    """

    shards: int = 0
    weight: float = 1.0
    time_limit: Duration | None = None
    _run: ShardPool | None = None
    _read_by_constructor = ("servers", "store", "lease_ttl", "time_limit")
    _read_at_start = ("group", "shards", "weight", "grace", "announce")

    @with_options_signature
    def __init__(self, **options: Unpack[ShardOptions]) -> None:
        is_own = functools.partial(may_be_application_name, self, predates_schedules=False)
        check_misspellings(ShardWorker, type(self), METHODS, is_own=is_own)
        self._effective_time_limit = time_limit_of(self, set_options(self, options, ShardOptions))
        self._check()
        self.policy = _policy(as_seconds(self.lease_ttl, "lease_ttl"))
        self._register = open_store(choose_store(self.store, self.servers))
        self._record_settings()

    def _check(self) -> None:
        if not isinstance(self.announce, bool):  # a text such as "no" would count as true
            raise BadPolicy(f"announce must be True or False, not {self.announce!r}")
        check_duration("grace", self.grace)
        check_member(self)
        if self.shards == 0:
            raise BadPolicy(f"{type(self).__name__} needs shards: say how many there are, on the class or with shards=")
        if isinstance(self.shards, bool) or not isinstance(self.shards, int) or not 1 <= self.shards <= MAX_SHARDS:
            raise BadPolicy(f"shards must be a whole number from 1 to {MAX_SHARDS}, not {self.shards!r}")
        check_name(shard_lease_name(self.group, self.shards - 1))
        usable = isinstance(self.weight, int | float) and not isinstance(self.weight, bool)
        if not usable or not 0 < self.weight <= MAX_WEIGHT:
            raise BadPolicy(f"weight must be a number above 0, at most {MAX_WEIGHT}, not {self.weight!r}")

    # What subclasses override; all but `on_event` is called on a thread of the shard.

    def perform(self, shard: int, term: Term) -> object:
        """Do the work of a shard for as long as it is ours. It may be `async def`, no generator.

        When `term.lost` is set the shard is to go to another member: return within `grace` seconds. An async one is
        cancelled then; those of all shards run in one event loop.

        Return earlier: the shard stays ours, and its work is not begun again here. Raise: the error is logged, and the
        work is begun again after a pause that grows with each failure, to a minute.
        """

    def on_assigned(self, shard: int, term: Term) -> object:
        """A shard is ours now; its work begins when this has returned."""

    def on_revoked(self, shard: int) -> object:
        """A shard goes to another member when this has returned. Its work has ended.

        It is still ours, unless the lease was lost.
        """

    def on_event(self, event: Event) -> object:
        """Something happened, to be counted or shown. Called in several threads; return at once, or renewals wait.

        `event.group` is the name of a shard's lease.
        """

    @property
    def owned(self) -> tuple[int, ...]:
        """The shards that this worker can prove to own now."""
        return self._run.owned if self._run else ()

    # Running.

    def process(self) -> None:
        """Own shards and do their work until `stop`, SIGTERM or SIGINT; call it on the main thread for signals.

        The first signal sets `term.lost` of all shards and leaves their work `grace` seconds, the second ends the wait
        at once. If no log is configured, one line on standard error says which shards this worker has first.

        Raises:
            RuntimeError: the worker runs already, or this thread runs an event loop, which would stand still.
            BadPolicy: there is no work, or calling it would run nothing; or the class's `__init__` forgot
                `super().__init__()`. The message says which.
            SystemExit: the work raised it, or has not returned within `grace` (status 124), and ends with the process.
        """
        check_not_in_event_loop("process()")
        process([lambda finished: self._begin(None, finished, aloud=True)])

    def start(self) -> None:
        """Own shards and do their work in threads, and return at once. `with worker:` starts it, and stops it.

        When the interpreter exits, a worker that still runs is stopped as by `stop()`.

        Raises:
            RuntimeError, BadPolicy: as for `process`.
        """
        self._begin(None, lambda: None)

    @reject_concurrent_start
    def _begin(self, work: None, finished: Callable[[], None], aloud: bool = False) -> ShardPool:
        if self.running:
            raise RuntimeError(f"the worker of {self.group!r} runs already")
        name = type(self).__name__
        if not hasattr(self, "_register"):
            raise BadPolicy(f"{name}.__init__ must call super().__init__(), with the arguments of a ShardWorker")
        functions = [(method, getattr(self, method)) for method in METHODS]
        check_plain_callables(name, functions, work="perform")
        if type(self).perform is ShardWorker.perform:
            raise BadPolicy(f"{name} has no work: override perform(shard, term)")
        check_arguments(name, self.perform, "shard", "term")
        warn_if_class_redefined(self)
        for setting in sorted(set(TOKEN_WORKER_ONLY).intersection(dir(self))):
            warn_ignored(self, setting, "a ShardWorker has no such setting")
        self._record_settings()
        # This candidate never campaigns. Its id names us in the records and on the network.
        us = Candidate(self._register, self.group, self.policy)
        announcer = self._make_announcer(us) if self.announce else None

        def close() -> None:
            if announcer:
                announcer.leave()
            if self._register is not self.store:  # otherwise it is the caller's, and may have other users
                self._register.close()
            finished()

        self._run = ShardPool(
            self,
            _runnable(self.perform),
            us.id,
            self._register,
            clock=self._clock,
            announcer=announcer,
            rng=self._jitter_source,
            aloud=aloud,
            limit=self._effective_time_limit,
        )
        self._run.foreground = aloud
        return self._run.begin(close)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} group={self.group!r} shards={self.shards}>"


def _policy(ttl: float) -> LeasePolicy:
    """Return the timings of the leases. They are looked at half as often as a single lease, since there are many.

    That is every half second, or twenty times in a lease if that is more often. So a free shard may wait that long.
    """
    policy = LeasePolicy(ttl)
    return LeasePolicy(ttl, poll_every=min(2 * policy.poll, ttl))


def _runnable(perform: Callable[[int, Term], Any]) -> ShardWork:
    """Return a function that does the work in the thread that calls it."""
    preload_asyncio(perform)
    return lambda shard, term: awaiting_result(functools.partial(perform, shard), stays=True)(term)
