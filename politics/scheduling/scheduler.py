"""`Scheduler`: many jobs in each of many identical processes, of which one runs each tick of each job.

Each job has a lease of its own, whose record and ticks are those of a `TokenWorker` with a schedule. `dispatcher.py`
says when a process looks at which lease.

- **A lease is held while its job runs, and not between ticks.** Otherwise one process would run all ticks of a job, and
  would renew a hundred leases for nothing. So each tick is a takeover of an open record, and the same swap writes the
  tick. If a process is killed, its record stays held, with a tick that runs. So the next holder knows of it.
- **The store decides who gets a tick.** All processes try at once, each in a random order. If a hundred jobs are due at
  one moment, five processes run about twenty each. A try that comes too late costs one round trip.
- **One thread looks at all leases.** With one question it asks for the versions of all records, and it reads those that
  have changed. An unchanged version proves that the record is the same, which is all that a takeover needs. So it also
  learns of orders, and a dead process is replaced within the lease and the time between two such questions.
- **A process writes only if there is news**: a tick to run, ticks that are skipped, or a schedule of which nothing is
  known yet. In the last case one process writes the moment from which all count.
- **There is no queue of due jobs.** A job is due when the wall clock has reached a number. When the thread wakes, it
  compares the two for each job. So a wall clock that is set takes effect within a second.
- **Each job that runs has a thread of its own.** To start one takes a tenth of a millisecond, and idle ones would cost
  memory. Only a process with a free thread takes a lease, so that no tick waits while others could run it.
- **After a failure a process leaves the job to others for a while**, and longer after each further failure.
- **A store that does not answer is asked one question, with growing pauses.** A hundred jobs must not wait for a
  hundred time-outs. Each of several servers is treated by itself.
"""

import functools
import random
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, TypeVar

from election import BadPolicy, Event, LeasePolicy, Register
from election.clock import Clock, SystemClock
from election.durations import Duration
from election.events import OnEvent
from election.record import check_name
from politics.runtime.awaitable_results import awaiting_result, preload_asyncio
from politics.runtime.daemon import Daemon, process, reject_concurrent_start
from politics.runtime.ignored_settings import warn_of_class_settings
from politics.runtime.validation import (
    as_seconds,
    check_call,
    check_duration,
    check_not_in_event_loop,
    check_plain_callables,
    check_policies,
    check_time_limit,
    describe_unrun_result,
)
from politics.scheduling.dispatcher import Dispatcher, ScheduledJob
from politics.settings import choose_store, open_store
from politics.worker.cron.schedule import Cron, Every, Schedule
from politics.worker.cron.ticks import make_rules
from politics.worker.term import Term

F = TypeVar("F", bound=Callable[..., object])

MAX_THREADS = 1000


class Scheduler(Daemon):
    """Jobs with a schedule each, which all processes that have the same jobs share among them.

        jobs = Scheduler("shop", servers=["10.0.0.5:11211"])

        @jobs.cron("0 3 * * *", timezone="Europe/Berlin")
        def bill(term): ...

        @jobs.every(60)
        async def drain(term): ...

        jobs.run()

    Each tick of a job is run by one process: the first that is free. If that process dies, another one runs the tick
    again, with `term.takeover`. The job `bill` has the lease `shop/bill`, which is held while the job runs.

    Constructing does no I/O. Every duration is a number of seconds or a `timedelta`.

    Args:
        name: what the names of all leases begin with; the same in all processes. Printable.
        servers: memcached servers, each `host:port`.
        store: the store's URL, or a `Register`; instead of `servers`. Default: `$POLITICS_STORE`, else a file of this
            user, which serves the processes of this machine.
        lease_ttl: seconds after which a process that runs a job and has fallen silent is replaced (10); the same in all
            processes.
        threads: how many jobs a process runs at the same time, at most (10). While all are busy, it leaves what comes
            due to other processes, and runs later what no other has begun.
        grace: seconds that jobs may take to return once they are asked to stop, still renewed (10).
        on_event: called instead of the method of this name.

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
    """

    _run: Dispatcher | None = None
    _read_by_constructor = ("group", "servers", "store", "lease_ttl")
    _read_at_start = ("threads", "grace")

    def __init__(
        self,
        name: str,
        *,
        servers: Sequence[str] | None = None,
        store: str | Register | None = None,
        lease_ttl: Duration = 10.0,
        threads: int = 10,
        grace: Duration = 10.0,
        on_event: OnEvent | None = None,
    ) -> None:
        self.group = check_name(name)
        """The scheduler's name."""
        if isinstance(threads, bool) or not isinstance(threads, int) or not 1 <= threads <= MAX_THREADS:
            raise BadPolicy(f"threads must be a whole number from 1 to {MAX_THREADS}, not {threads!r}")
        settings = {"servers": servers, "store": store, "lease_ttl": lease_ttl, "threads": threads, "grace": grace}
        warn_of_class_settings(self, settings)
        self.threads = threads
        self.grace: Duration = check_duration("grace", grace)
        self.policy = LeasePolicy(ttl=as_seconds(lease_ttl, "lease_ttl"))
        self._store: str | Register | None = store
        self._servers = servers
        if servers is not None or store is not None:
            open_store(choose_store(store, servers))  # so that a mistake is reported here
        self._jobs: dict[str, tuple[Schedule, Callable[..., object], dict[str, Any], bool, float | None]] = {}
        if on_event is not None:
            self.on_event = on_event  # type: ignore[assignment, method-assign]
        self._clock: Clock = SystemClock()
        self._jitter_source: Callable[[], float] = random.random
        self._record_settings()

    def cron(
        self,
        expression: str,
        *,
        timezone: str = "UTC",
        catch_up: str = "latest",
        deadline: Duration | None = None,
        jitter: Duration = 0.0,
        on_failover: str = "rerun",
        on_error: str = "done",
        name: str | None = None,
        time_limit: Duration | None = None,
    ) -> Callable[[F], F]:
        """Return a decorator that makes a function a job, which is run at each tick of a cron expression.

        The function is called with the `Term` of the tick. It may be async.

        Args:
            expression: five fields, or six with seconds first, or `@daily` and the like.
            timezone: the time zone of the expression.
            catch_up: what to do about ticks that nobody could run in time: "latest" runs the last one, "all" runs each,
                the last hundred at most, "skip" none.
            deadline: seconds after which a tick is not begun any more; None: it is begun however late.
            jitter: seconds; each tick begins up to so much later, as its name decides.
            on_failover: what to do with a tick that a process left unfinished: "rerun" or "skip" it.
            on_error: what to do with a tick whose work raises an error: it is "done", or "retry": it is run again, by
                another process if possible, since this one pauses, longer with each failure.
            name: the name of the job; None: that of the function.
            time_limit: seconds that the work of a tick may take; None: as long as it likes. Then `term.lost` is set,
                and the tick has failed: see `on_error`. If the work has not returned within `grace` either, other
                processes run the job, and `run` ends with status 124 when no other job runs.

        Raises:
            BadPolicy: a value cannot work, or there is a job of this name; the message names it.
            RuntimeError: the scheduler runs.
        """
        if callable(expression):
            raise BadPolicy(_missing_schedule_message("cron", expression, "'0 3 * * *'"))
        options = {"catch_up": catch_up, "deadline": deadline, "jitter": jitter}
        return self._add(Cron(expression, timezone), options, on_failover, on_error, name, time_limit)

    def every(
        self,
        seconds: Duration,
        *,
        catch_up: str = "latest",
        deadline: Duration | None = None,
        jitter: Duration = 0.0,
        on_failover: str = "rerun",
        on_error: str = "done",
        name: str | None = None,
        time_limit: Duration | None = None,
    ) -> Callable[[F], F]:
        """Return a decorator that makes a function a job, which is run every so many `seconds`.

        The ticks are a whole number of intervals after the beginning of 1970, in UTC. So all processes agree on them,
        and a restart does not move them. Everything else is as for `cron`.

        Args:
            seconds: the interval; from a tenth of a second to a year.
        """
        if callable(seconds):
            raise BadPolicy(_missing_schedule_message("every", seconds, "60"))
        options = {"catch_up": catch_up, "deadline": deadline, "jitter": jitter}
        return self._add(Every(as_seconds(seconds, "the interval")), options, on_failover, on_error, name, time_limit)

    def _add(
        self,
        schedule: Schedule,
        options: dict[str, Any],
        on_failover: str,
        on_error: str,
        name: str | None,
        time_limit: Duration | None,
    ) -> Callable[[F], F]:
        if self.running:
            raise RuntimeError(f"the scheduler {self.group!r} runs already: add all jobs before")
        check_policies(on_failover, on_error, "tick")
        limit = check_time_limit(time_limit)
        options = {option: as_seconds(value, option) for option, value in options.items()}
        options["rerun"] = on_failover == "rerun"
        make_rules(self.group, schedule, **options, lease_ttl=self.policy.ttl)  # so that a mistake is reported here

        def decorate(work: F) -> F:
            job = check_name(f"{self.group}/{_job_name(work, name)}")
            if job in self._jobs:
                raise BadPolicy(f"there is a job {job!r} already: give one of the two another name=")
            self._jobs[job] = schedule, _checked_job(self.group, job, work), options, on_error == "retry", limit
            return work

        return decorate

    @property
    def jobs(self) -> Mapping[str, ScheduledJob]:
        """The jobs that have been added, by the names of their leases."""
        made = {}
        for name, (schedule, work, options, retry, limit) in self._jobs.items():
            rules = make_rules(name, schedule, **options, lease_ttl=self.policy.ttl)
            made[name] = ScheduledJob(name, work, rules, retry, limit)
        return MappingProxyType(made)

    def configure(
        self,
        *,
        servers: Sequence[str] | None = None,
        store: str | Register | None = None,
        lease_ttl: Duration | None = None,
    ) -> None:
        """Replace settings that were given when the scheduler was made, before it runs. None leaves one as it is.

        Raises:
            BadPolicy, BadStoreURL: a value that cannot work; the message names it.
            RuntimeError: the scheduler runs.
        """
        if self.running:
            raise RuntimeError(f"the scheduler {self.group!r} runs already: configure it before")
        if servers is not None or store is not None:
            open_store(choose_store(store, servers))
            self._servers, self._store = servers, store
        if lease_ttl is not None:
            self.policy = LeasePolicy(ttl=as_seconds(lease_ttl, "lease_ttl"))

    def on_event(self, event: Event) -> object:
        """Something happened, to be counted or shown. Called in several threads; return at once, or renewals wait.

        `event.group` is the name of the job's lease.
        """

    def run(self) -> None:
        """Run the jobs until `stop`, SIGTERM or SIGINT; call it on the main thread to have signals handled.

        The first signal sets `term.lost` of all jobs that run and leaves them `grace` seconds, the second ends the
        wait at once. If no log is configured, one line on standard error says which job is next.

        Raises:
            RuntimeError: the scheduler runs already, or this thread runs an event loop, which would stand still.
            BadPolicy: there are no jobs.
            SystemExit: a job has not returned within `grace` (status 124), and ends with the process.
        """
        check_not_in_event_loop("run()")
        process([lambda finished: self._begin(None, finished, aloud=True)])

    def start(self) -> None:
        """Run the jobs in threads, and return at once. `with jobs:` starts them, and stops them at the end.

        When the interpreter exits, a scheduler that still runs is stopped as by `stop()`.

        Raises:
            RuntimeError, BadPolicy: as for `run`.
        """
        self._begin(None, lambda: None)

    @reject_concurrent_start
    def _begin(self, work: None, finished: Callable[[], None], aloud: bool = False) -> Dispatcher:
        if self.running:
            raise RuntimeError(f"the scheduler {self.group!r} runs already")
        if not self._jobs:
            raise BadPolicy(f"the scheduler {self.group!r} has no jobs: write @jobs.cron(...) above a function")
        self._record_settings()
        store = choose_store(self._store, self._servers)
        register = open_store(store)

        def close() -> None:
            if register is not store:  # otherwise it is the caller's, and may have other users
                register.close()
            finished()

        self._run = Dispatcher(
            self.group,
            self.jobs.values(),
            register,
            self.policy,
            threads=self.threads,
            grace=check_duration("grace", self.grace),
            clock=self._clock,
            on_event=lambda event: self.on_event(event),
            rng=self._jitter_source,
            aloud=aloud,
        )
        self._run.foreground = aloud
        return self._run.begin(close)

    def __repr__(self) -> str:
        return f"<Scheduler {self.group!r} with {len(self._jobs)} jobs>"


def _job_name(work: Callable[..., object], name: str | None) -> str:
    """Return the name of a job: `name`, or else that of the function.

    Raises:
        BadPolicy: that is not a name.
    """
    found = getattr(work, "__name__", "<lambda>") if name is None else name
    if found == "<lambda>":
        raise BadPolicy(f"the job {work!r} has no name: pass name=")
    if not isinstance(found, str) or not found.strip():
        raise BadPolicy(f"the name of a job must be a text that is not empty, not {found!r}")
    return found


def _checked_job(owner: str, job: str, work: Callable[..., Any]) -> Callable[..., object]:
    """Return a function that runs the work when it is called with a term.

    Raises:
        BadPolicy: the work cannot be called with a term, or a call would run nothing.
    """
    if not callable(work):
        raise BadPolicy(f"the work of the job {job!r} must be a function, not {work!r}")
    try:
        check_call(work, "term")
    except TypeError as exc:
        raise BadPolicy(f"the function of the job {job!r} must take one argument, the term: {exc}") from exc
    label = f"the job {job!r}"
    check_plain_callables(f"the scheduler {owner!r}", [(label, work)], work=label)
    preload_asyncio(work)
    return functools.partial(_run_job, work)  # not a closure: a scheduler can be pickled


def _run_job(work: Callable[[Term], object], term: Term) -> None:
    if mistake := describe_unrun_result(awaiting_result(work)(term)):
        raise TypeError(mistake)  # fails this job only, whereas `WorkNeverRan` would stop the scheduler


def _missing_schedule_message(method: str, work: Any, example: str) -> str:
    name = getattr(work, "__name__", "the function")
    return f"@{method} above {name} needs a schedule: write @jobs.{method}({example})"


Scheduler.__module__ = "politics"  # the path that pickles use, which every release can import
