"""One run of a scheduler: one thread looks at the leases of all jobs, and each job that runs has its own thread."""

import functools
import logging
import math
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from election import LeadershipLost, LeasePolicy, LeaseTerm, Register
from election.clock import Clock
from election.events import OnEvent
from election.record import State, is_retired
from election.retries import backoff
from election.rules import View, is_own_takeover
from election.stores import address_of
from election.term import Note
from politics.runtime.multi_lease import LeaseWatch, MultiLeaseRun, PolledStore
from politics.runtime.time_limits import WorkDeadline
from politics.runtime.user_code import MainThreadEnded
from politics.worker.agenda import Assignment, format_instant, tick_ms
from politics.worker.cron.agenda import CLOCK_CHECK_SECONDS, TickAgenda
from politics.worker.cron.ticks import TickPolicy
from politics.worker.executor import AgendaExecutor, Work
from politics.worker.slots import failure_backoff
from politics.worker.term import Term

log = logging.getLogger("politics")

MAX_RETRY_PAUSE_SECONDS = 60.0
"""The most seconds for which a process leaves a job to the others after the job has failed in it."""


@dataclass(frozen=True, slots=True)
class ScheduledJob:
    """Work, and when it is run.

    Args:
        name: of the job and of its lease.
        work: called with the `Term` of each tick that is run.
        rules: its schedule, and what is done about missed ticks.
        retry: whether a tick whose work raised an error is run again by another process.
        limit: seconds that the work may take; None: there is no limit.
    """

    name: str
    work: Work
    rules: TickPolicy
    retry: bool
    limit: float | None = None


class JobExecutor(AgendaExecutor):
    """Runs a job. If the job calls `sys.exit`, that ends the job alone, and not the process."""

    def _call_job(self, term: Term) -> None:
        try:
            super()._call_job(term)
        except SystemExit as exc:  # status 0 arrives here only if the job was asked to stop
            raise RuntimeError(f"the job has called sys.exit({exc.code!r})") from exc
        except KeyboardInterrupt as exc:  # it comes from a child process: Ctrl-C would have asked us to stop, too
            raise LeadershipLost("the job has raised KeyboardInterrupt") from exc
        except MainThreadEnded as exc:  # jobs that need no thread pool go on
            raise LeadershipLost(str(exc)) from exc
        self.exit = None


class JobWatch(LeaseWatch):
    """What this process knows of a job's lease, and when it looks at it next."""

    def __init__(
        self,
        job: ScheduledJob,
        register: Register,
        policy: LeasePolicy,
        clock: Clock,
        rng: Callable[[], float],
        on_event: OnEvent,
    ) -> None:
        super().__init__(job.name, register, policy, clock, on_event)
        self.rules, self.limit = job.rules, job.limit
        keeper = register.shard(job.name)
        self.agenda = TickAgenda(job.rules, policy, clock, keeper.remembers, address_of(keeper))
        self.executor = JobExecutor(job.name, job.work, self.agenda, clock, retry=job.retry, on_event=on_event, rng=rng)
        self.assignment: Assignment | None = None
        self.due = math.inf
        """When to look because a tick is due, in milliseconds since 1970."""
        self.look_at = math.inf
        """When to look because the lease may be free, in seconds on `clock`."""
        self.back_until = math.inf
        """Until when what is due now is left to others, since it fails here; infinite if nothing is due."""

    def before_poll(self) -> None:
        """Notice a wall clock that was set."""
        self.agenda.check_clock()

    def plan(self, view: View, free: bool, now: float) -> Note | None:
        """Learn what was seen; return what we would write if we took the lease now, None if there is no reason to."""
        me = self.candidate.id
        self.agenda.learn(view, me)
        if self.assignment is None or not is_own_takeover(view, me):
            self.assignment = self.agenda.take(view)
            # Monitoring reads an expired lease as a dead leader, and ignores a retired job. An election corrects both.
            if view.record and (view.record.state is State.HELD or is_retired(view.record)):
                self.assignment = replace(self.assignment, needs_write=True)
        if not self.assignment.run:
            self.back_until = math.inf
        elif self.back_until == math.inf:
            self.back_until = now + self._stands_back(self.assignment.number)
        may = not self.abandoned and (not self.assignment.run or (free and now >= self._may_run_at))
        return self.assignment.note if self.assignment.needs_write and may else None

    def _stands_back(self, tick: int) -> float:
        """Return for how many seconds this tick is left to others."""
        policy, following = self.candidate.policy, self.rules.following(tick)
        longest = policy.ttl / 2 if following is None else min(policy.ttl, (following - tick) / 1000) / 2
        return failure_backoff(self.executor.failures, poll=policy.poll, longest=longest)

    @property
    def _may_run_at(self) -> float:
        return max(self.pause_until, self.back_until)

    def settle(self, free: bool, now: float, again: float) -> None:
        """Decide when to look next, after a look that did not make us the leader.

        If somebody else has the lease, that is in `again` seconds at the earliest.
        """
        assert self.assignment is not None
        news, run = self.assignment.needs_write, self.assignment.run
        # We look at the next tick even if another process runs the job now: it may have ended by then, unseen by us.
        due = self.agenda.due(tick_ms() if news else 0)
        self.due, self.look_at = math.inf if due is None else due, math.inf
        if self.abandoned:  # until the work has returned
            self.due = math.inf
            return
        if news and run and now < self._may_run_at:
            self.look_at = self._may_run_at
        elif news and run and not free:
            self.due = 0.0
        elif news:  # somebody has the lease, or was first
            self.look_at = max(self.candidate.view.free_at(self.candidate.policy), now + again)


class Dispatcher(MultiLeaseRun[JobWatch]):
    """Runs the jobs of a scheduler.

    Args:
        group: the scheduler's name, for logs.
        jobs: what there is to do.
        register: keeps the leases of the jobs.
        policy: the timings of the leases.
        threads: how many jobs run at the same time, at most.
        grace: seconds that jobs may take to return once they are asked to stop.
        clock: of the candidates.
        on_event: called with each event.
        rng: returns a random number, at least 0 and less than 1, for the jitter of retries.
    """

    kind = "scheduler"

    def __init__(
        self,
        group: str,
        jobs: Iterable[ScheduledJob],
        register: Register,
        policy: LeasePolicy,
        *,
        threads: int,
        grace: float,
        clock: Clock,
        on_event: OnEvent,
        rng: Callable[[], float],
    ) -> None:
        super().__init__(
            group,
            [JobWatch(job, register, policy, clock, rng, on_event) for job in jobs],
            register,
            policy,
            # Often enough that a change is seen soon, and never more often than a standby of one lease looks.
            poll_interval=max(policy.poll, min(CLOCK_CHECK_SECONDS, policy.ttl / 10)),
            grace=grace,
            clock=clock,
            on_event=on_event,
            rng=rng,
        )
        self._most = threads
        for watch in self._watches:
            watch.executor.deadline_for = functools.partial(self._watch, watch)

    # What follows is called on the dispatcher's own thread.

    def _log_start(self) -> None:
        wall = tick_ms()
        following = {watch.name: watch.rules.following(wall) for watch in self._watches}
        name, first = min(following.items(), key=lambda pair: pair[1] or math.inf)
        when = f"the next is {name} at {format_instant(first)}" if first else "none is due before the year 9999"
        log.info("%s: jobs: %d; %s", self.group, len(following), when)
        self._print_if_no_logging(f"jobs: {len(following)}; {when}")

    def _free(self) -> bool:
        return self._reap_finished() < self._most

    def _poll_leases(self, store: PolledStore[JobWatch]) -> None:
        """Look at the jobs that are due or have changed. Those that have waited longest come first, others randomly."""
        now, wall, free = self._clock.now(), tick_ms(), self._free()
        if self.foreground and not self._held and any(watch.abandoned for watch in self._watches):
            self._end_process()
            return
        ready = [
            watch
            for watch in store.watches
            if not watch.lead and (watch.changed or (free and (wall >= watch.due or now >= watch.look_at)))
        ]
        for watch in sorted(ready, key=lambda watch: (watch.due, random.random())):
            if self._stop.is_set():
                return
            self._look(watch)

    def _seconds_until_next(self, store: PolledStore[JobWatch]) -> float:
        now, wall, free = self._clock.now(), tick_ms(), self._free()
        at = store.next_poll_at - now
        for watch in store.watches:
            if not (store.silence.failures or watch.lead):
                if watch.changed:
                    return 0.0
                if free:
                    at = min(at, (watch.due - wall) / 1000, watch.look_at - now)
        return max(0.0, at)

    def _look(self, watch: JobWatch) -> None:
        """Look at the lease of a job, and do what is due if we get the lease."""
        free, now = self._free(), self._clock.now()
        if lead := self._attempt(watch, functools.partial(watch.plan, free=free, now=now)):
            assert watch.assignment is not None
            if watch.assignment.run:
                self._take(watch, lead)
            else:
                self._serve(watch, lead)
        elif watch.bad_record.trouble:
            watch.due, watch.look_at = math.inf, math.inf
        else:
            watch.settle(free, now, self._poll_interval)

    # What follows is called on the threads of jobs, too.

    def _watch(self, watch: JobWatch, term: Term) -> WorkDeadline:
        return WorkDeadline(
            self._watchdog,
            term._lease,
            due=watch.agenda.until_due(),
            limit=watch.limit,
            grace=self.grace,
            warn=functools.partial(watch.executor.warn, term),
            give_up=functools.partial(self._abandon_work, watch, term),
        )

    def _abandon_work(self, watch: JobWatch, term: Term, seconds: float, where: str) -> None:
        """Hand over although the work runs on.

        The other jobs go on. `process` ends when none of them runs, since this one is left to other processes.
        """
        watch.executor.give_up(term, seconds, where)
        self._ended.append(watch.mark_abandoned)
        if lead := watch.lead:
            self._abandon(lead)
        self._wake.set()

    def _serve(self, watch: JobWatch, lead: LeaseTerm) -> None:
        """Do what is written in the record of a job, and hand its lease over."""
        assert watch.assignment is not None
        try:
            with self._holding(lead):
                if not watch.executor.serve(lead, watch.assignment):
                    # What was interrupted, or failed and is to be run again, may succeed in another process.
                    failures = max(1, watch.executor.failures)
                    pause = backoff(
                        failures, self._rng(), first=2 * self._poll_interval, longest=MAX_RETRY_PAUSE_SECONDS
                    )
                    watch.pause_until = self._clock.now() + pause
        finally:
            self._ended.append(watch.end)
