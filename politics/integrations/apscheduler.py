"""APScheduler 3 in several processes: all start their scheduler, and only that of the leader runs jobs.

Needs the extra `apscheduler`.

    scheduler = BackgroundScheduler()
    run_on_leader(scheduler, "reports", store="memcached://10.0.0.5:11211")
    scheduler.add_job(report, "cron", hour=3, misfire_grace_time=3600)
    scheduler.start()

The lease's metadata has the latest scheduled time for which a leader has submitted jobs. Standbys keep their jobs in
memory, where all times since their start look missed. Without the metadata, a new leader would run all of them again;
or, if it counted from now on, it would leave out those at which nobody led. The time is written as soon as jobs were
submitted. If the leader is killed before that, these jobs may run twice. If it is killed after that, the jobs that were
running end with it, as with a job store that is shared.
"""

import contextlib
import functools
import itertools
import logging
import math
import threading
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Unpack

try:
    from apscheduler.events import (
        EVENT_JOB_ERROR,
        EVENT_JOB_EXECUTED,
        EVENT_JOB_MAX_INSTANCES,
        EVENT_JOB_MISSED,
        EVENT_JOB_SUBMITTED,
        EVENT_SCHEDULER_SHUTDOWN,
        EVENT_SCHEDULER_STARTED,
    )
    from apscheduler.jobstores.memory import MemoryJobStore
    from apscheduler.schedulers.base import BaseScheduler  # which APScheduler 4 does not have
except ModuleNotFoundError as exc:
    raise ModuleNotFoundError("this needs APScheduler 3: pip install 'apscheduler>=3.10,<4'", name=exc.name) from exc

from election import LeadershipLost, LeaseTerm, StoreUnavailable
from election.clock import SystemClock, wall_ms
from election.durations import Duration
from election.retries import LogThrottle
from election.rules import View
from politics.leading import Options, Standing
from politics.settings import find_store
from politics.worker.agenda import tick_ms

log = logging.getLogger("politics")

SUBMITTED_MS = "submitted_ms"
"""The key in the metadata for the latest scheduled time that was submitted, in milliseconds since 1970."""
FAR_AHEAD_MS = 24 * 3600 * 1000
"""We ignore a submitted time that is further ahead of our clock than this, since it would stop all jobs until then."""

LOOK = 0.5
"""Seconds between two looks into a job store that other processes may write to. For APScheduler, a job that is a second
late is too late unless it says otherwise."""
PATIENCE = 30.0
"""Seconds without an answer of a job store after which we hand over: perhaps only our connection to it is dead."""
SOON = 0.001
"""Seconds until we look again whether all clocks show the second that has begun."""
BEHIND = 60.0
"""Seconds that our clock may be behind the submitted time before we log a warning."""


class LeaderJobs:
    """What `run_on_leader` returns."""

    def __init__(self, scheduler: BaseScheduler, name: str, grace: Duration, options: Options) -> None:
        self._scheduler, self._name, self._grace, self._options = scheduler, name, grace, options
        self._standing, self._clock = self._new(), SystemClock()
        self._trouble = LogThrottle(log, self._clock)
        self._submitted_ms = 0
        self._asked = math.inf  # when the job stores were asked that have not answered yet
        self._term: LeaseTerm | None = None
        """The term in which jobs may be submitted; None while there is none."""
        self._abandoned: LeaseTerm | None = None
        """The last term that was handed over while the scheduler was blocked in a job store."""
        self._process, scheduler._process_jobs = scheduler._process_jobs, self._process_jobs_if_leading
        self._add, scheduler._real_add_job = scheduler._real_add_job, self._add_job_with_what_is_due
        self._news = threading.Event()
        """Set when there is something to record, or a reason to look whether the term or a job has ended."""
        scheduler.add_listener(self._on_submitted, EVENT_JOB_SUBMITTED | EVENT_JOB_MAX_INSTANCES)
        scheduler.add_listener(self._on_ended, EVENT_JOB_EXECUTED | EVENT_JOB_ERROR | EVENT_JOB_MISSED)
        scheduler.add_listener(self._on_started, EVENT_SCHEDULER_STARTED)
        scheduler.add_listener(self._on_shutdown, EVENT_SCHEDULER_SHUTDOWN)

    @property
    def lead(self) -> LeaseTerm | None:
        """The term, while this process leads: for `fence`, and for jobs that call `check()` on the way."""
        return self._standing.lead

    def _new(self) -> Standing:
        return Standing(self._name, self._govern, grace=self._grace, plan=self._plan, **self._options)

    # Called on the threads of the scheduler.

    def _process_jobs_if_leading(self) -> float | None:
        """Submit what is due if we lead; return the seconds to the next time. This replaces the scheduler's own method.

        We do not pause the scheduler instead. A process that was frozen for longer than its lease would then submit
        what has come due meanwhile, before any thread of ours could pause it.

        A scheduler that is being shut down would still look once. It could not run what is due, and would drop it.
        """
        term = self._term
        if not (term and term.valid and self._scheduler.running):
            return None
        # `time.localtime()` may show the last second for some milliseconds: see `tick_ms`.
        if tick_ms() // 1000 != wall_ms() // 1000:
            return SOON
        stores = tuple(self._scheduler._jobstores.values())
        shared = [store for store in stores if not isinstance(store, MemoryJobStore)]
        try:
            # We ask first: APScheduler would log each failure, and submit jobs after any silence.
            self._asked = self._clock.now()
            for store in shared:
                store.get_next_run_time()
            if self._term is not term or not term.valid:
                return None
            with self._guarding_due_jobs(stores, term):
                wait: float | None = self._process()
        except Exception as exc:  # noqa: BLE001 - this thread would end, and no process run jobs: this one leads on
            if self._scheduler.running and self._trouble.due("job store"):
                why = str(exc).partition("\n")[0]
                log.warning("%s: no jobs are begun while a job store fails: %s", self._name, why)
            return LOOK
        finally:
            self._asked = math.inf
        if self._trouble.clear():
            log.warning("%s: the job store answers again", self._name)
        if not shared:
            return wait
        return LOOK if wait is None else min(wait, LOOK)

    @contextlib.contextmanager
    def _guarding_due_jobs(self, stores: Iterable[Any], term: LeaseTerm) -> Iterator[None]:
        """Make `stores` stop yielding due jobs once `term` is abandoned, because the next leader runs those jobs."""

        def guarded(get_due_jobs: Callable[[datetime], Iterable[Any]], now: datetime) -> Iterator[Any]:
            return itertools.takewhile(lambda _job: self._abandoned is not term, get_due_jobs(now))

        with contextlib.ExitStack() as stack:
            for store in stores:
                stack.callback(setattr, store, "get_due_jobs", store.get_due_jobs)
                store.get_due_jobs = functools.partial(guarded, store.get_due_jobs)
            yield

    def _add_job_with_what_is_due(self, job: Any, alias: str, replace_existing: bool) -> None:
        """Add a job. If it replaces one whose time has come and nobody has run it yet, keep that time.

        This replaces the scheduler's own method, which counts from now on. With a shared job store, one process that is
        started again a moment after the time would drop it for all.
        """
        if replace_existing and not hasattr(job, "next_run_time"):
            stored = None
            with contextlib.suppress(Exception):  # its function may be gone, which is why it is replaced
                stored = self._scheduler._lookup_jobstore(alias).lookup_job(job.id)
            if stored and stored.next_run_time and stored.next_run_time <= datetime.now(UTC):
                job._modify(next_run_time=stored.next_run_time)
        self._add(job, alias, replace_existing)

    def _on_started(self, _event: object) -> None:
        self._standing = self._new()
        self._standing.begin()

    def _on_shutdown(self, _event: object) -> None:
        self._standing.ask_to_stop("the scheduler was shut down")

    def _on_submitted(self, event: Any) -> None:
        latest = max(event.scheduled_run_times).timestamp()
        self._submitted_ms = max(self._submitted_ms, math.ceil(1000 * latest))
        self._news.set()

    def _on_ended(self, _event: object) -> None:
        self._news.set()

    # Called on the thread of the `Standing`.

    def _plan(self, view: View) -> dict[str, int]:
        """Learn from the record what other leaders have submitted, and return the metadata of a takeover."""
        submitted = view.record.note.get(SUBMITTED_MS) if view.record else None
        if type(submitted) is int and self._submitted_ms < submitted < wall_ms() + FAR_AHEAD_MS:
            self._submitted_ms = submitted
        return self._note()

    def _note(self) -> dict[str, int]:
        return {SUBMITTED_MS: self._submitted_ms}

    def _govern(self, term: LeaseTerm) -> None:
        unsubscribe = term.lost.subscribe(self._news.set)
        try:
            if not self._wait_for_scheduler():  # still blocked since an earlier term
                return
            self._skip_what_was_submitted()
            self._term = term
            self._scheduler.wakeup()
            self._record_what_is_submitted(term)
            self._term = None
            if not self._wait_for_scheduler():
                self._abandoned = term
            self._wait_for_jobs(term)
        finally:
            self._term = None
            unsubscribe()
        if not term.lost.is_set():
            raise LeadershipLost(f"{self._name}: not renewed in time: no more jobs are begun")

    def _wait_for_scheduler(self) -> bool:
        """Wait until the scheduler has finished submitting jobs. Return False if it stays blocked in a job store."""
        lock = self._scheduler._jobstores_lock
        if not lock.acquire(timeout=PATIENCE):
            return False
        lock.release()
        return True

    def _skip_what_was_submitted(self) -> None:
        """Advance the jobs in memory past the times that earlier leaders have submitted."""
        latest = datetime.fromtimestamp(self._submitted_ms / 1000, UTC)
        after = latest + timedelta(microseconds=1)
        if (ahead := (self._submitted_ms - wall_ms()) / 1000) > BEHIND:
            log.warning(
                "%s: jobs were run up to %s, and the clock of this machine is %.0f s behind that: jobs in memory are "
                "not run before then. If the other clock was wrong, stop all processes and start them with a new name",
                self._name,
                latest.isoformat(),
                ahead,
            )
        for alias, store in tuple(self._scheduler._jobstores.items()):
            for job in self._scheduler.get_jobs(alias) if isinstance(store, MemoryJobStore) else ():
                if job.next_run_time is None or job.next_run_time > latest:  # a job without a next time is paused
                    continue
                previous, following = None, job.trigger.get_next_fire_time(None, after)
                while following not in (None, previous) and following <= latest:  # some triggers ignore `after`
                    previous, following = following, job.trigger.get_next_fire_time(following, after)
                if following is None:
                    job.remove()
                else:
                    job.modify(next_run_time=following)

    def _record_what_is_submitted(self, term: LeaseTerm) -> None:
        """Write what is submitted into the record at once, until the term ends or a third of the lease is left."""
        margin, written = self._standing.policy.ttl / 3, self._submitted_ms
        while (remaining := term.remaining() - margin) > 0 and not term.lost.is_set():
            self._news.wait(min(remaining, PATIENCE))
            self._news.clear()
            if self._clock.now() > self._asked + PATIENCE:
                log.error("%s: a job store has not answered for %g s: another may reach it", self._name, PATIENCE)
                return
            if written != self._submitted_ms:
                written = self._submitted_ms
                with contextlib.suppress(LeadershipLost, StoreUnavailable):  # the next renewal writes it
                    term.proclaim(self._note())

    def _wait_for_jobs(self, term: LeaseTerm) -> None:
        """Keep the lease until the jobs that were begun under it have ended."""
        while busy := self._running():
            if not term.valid:
                log.error("%s: the lease is over, and still run: %s", self._name, ", ".join(busy))
                return
            self._news.wait(min(0.25, term.remaining()))
            self._news.clear()
        with contextlib.suppress(LeadershipLost, StoreUnavailable):
            term.proclaim(self._note())

    def _running(self) -> list[str]:
        """Return the ids of jobs that run."""
        executors = tuple(self._scheduler._executors.values())
        return [str(job) for executor in executors for job, count in tuple(executor._instances.items()) if count > 0]


def run_on_leader(
    scheduler: BaseScheduler, name: str, *, grace: Duration = 10.0, **options: Unpack[Options]
) -> LeaderJobs:
    """Let `scheduler` run jobs only while this process leads. Call it before `scheduler.start()`, in all processes.

    The scheduler looks for due jobs only where it leads. Before the lease is handed over, it stops looking, and the
    jobs that run come to their end. If the lease cannot be renewed, it stops looking while a third of the lease is
    left. A job that runs longer than that outlives the lease, which is logged as an error. Such a job should call
    `check()` of the returned object's `lead` on the way. `scheduler.shutdown()` hands over.

    Times at which nobody led are misfires for APScheduler. A job whose `misfire_grace_time` (1 second by default) is
    longer than a lease runs late: once for each time, or once in all with `coalesce`. What an earlier leader has
    submitted does not come due again, except if that leader was killed at this moment. The job may then run twice.

    Args:
        scheduler: a `BackgroundScheduler`, `BlockingScheduler`, `AsyncIOScheduler` or another of APScheduler 3.
        name: the lease; printable, at most 80 bytes.
        grace: seconds that running jobs may take to end when the interpreter exits (10).
        options: `store`, `servers`, `lease_ttl`, `on_event`; see `Options`.

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
        RuntimeError: the scheduler has been started already.
    """
    if scheduler.running:
        raise RuntimeError("run_on_leader() comes before scheduler.start(): jobs may have run already")
    find_store(options.get("store"), options.get("servers"))
    return LeaderJobs(scheduler, name, grace, options)
