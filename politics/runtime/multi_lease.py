"""Many leases in one process: one thread looks at all of them, and the work under each has a thread of its own."""

import collections
import functools
import logging
import threading
from collections.abc import Callable, Collection, Iterable
from typing import Generic, TypeVar

from election import Candidate, LeasePolicy, LeaseTerm, Register, StoreUnavailable
from election.candidate import Plan
from election.clock import Clock
from election.errors import BadRecord
from election.events import OnEvent
from election.retries import LogThrottle, OutageTracker
from politics.runtime.run import Run

log = logging.getLogger("politics")


class LeaseWatch:
    """What this process knows of one of many leases.

    The pool's thread uses it while the lease is not held here, and the thread of the work while it is.
    """

    def __init__(self, name: str, register: Register, policy: LeasePolicy, clock: Clock, on_event: OnEvent) -> None:
        self.name = name
        self._make_candidate = functools.partial(Candidate, register, name, policy, clock=clock, on_event=on_event)
        self.candidate = self._make_candidate()
        self.lead: LeaseTerm | None = None
        """The lease's term, while it is held here."""
        self.changed = True
        """Whether to look now, since its cell is not what was seen last."""
        self.abandoned = False
        """Whether work still runs here that did not return in time, so that its lease was given up."""
        self.pause_until = 0.0
        """Until when the lease is left to other processes, in seconds on the clock."""
        self.bad_record = LogThrottle(log, clock)
        """Its `trouble` is why the record cannot be read; None if it can."""

    def before_poll(self) -> None:
        """Do what is to be done before each question for the versions of all cells."""

    def mark_abandoned(self) -> None:
        """Note that the lease was given up although the work runs on, and watch who has it next."""
        self.lead, self.abandoned, self.changed = None, True, True
        self.candidate = self._make_candidate()

    def end(self) -> None:
        """Note that the work has ended, and that the lease is not held here any more."""
        self.lead, self.abandoned, self.changed = None, False, True


W = TypeVar("W", bound=LeaseWatch)

RESIGN_BACKOFF_SECONDS = 1.0
"""Seconds for which a store that did not answer is not told of other leases that end."""


class PolledStore(Generic[W]):
    """A store, or one server of several, and the leases that it keeps."""

    def __init__(self, register: Register, watches: list[W], clock: Clock, silence: OutageTracker) -> None:
        self.register, self.watches, self.silence = register, watches, silence
        self.next_poll_at = 0.0
        """When to ask for the versions of all cells, on the clock."""
        self._clock, self._leaving, self._silent_until = clock, threading.Lock(), 0.0

    def poll_versions(self) -> bool:
        """Find out in one question which cells have changed; return whether the store was asked.

        A version that cannot be compared any more, as after a new connection to memcached, counts as a change. Then the
        record is read.

        Raises:
            StoreUnavailable: it did not answer.
        """
        waiting = [watch for watch in self.watches if not watch.lead]
        for watch in waiting:
            watch.before_poll()
        versions = self.register.versions([watch.name for watch in waiting])
        for watch, version in zip(waiting, versions, strict=True):
            watch.changed |= version != watch.candidate.view.version
        return bool(waiting)

    def resign(self, lead: LeaseTerm) -> None:
        """Hand a lease over. If the store did not answer for another one just now, do not ask it again.

        Otherwise the end of hundreds of leases would wait for the store hundreds of times. Other processes get these
        leases when they run out.
        """
        with self._leaving:
            if not lead.resign(silent=self._clock.now() < self._silent_until):
                self._silent_until = self._clock.now() + RESIGN_BACKOFF_SECONDS


class MultiLeaseRun(Run, Generic[W]):
    """A run that may hold many leases at once. It has no campaign for each: one question shows which have changed.

    A subclass implements `_poll_leases`, `_seconds_until_next` and
    (`_serve`).

    Args:
        group: what the leases have in common, for logs.
        watches: the leases.
        register: keeps them.
        policy: the timings of the leases.
        every: seconds between two questions for the versions of all cells.
        grace: seconds that the work may take to return once it is asked to stop.
        clock: of the candidates.
        on_event: called with each event.
        rng: returns a random number, at least 0 and less than 1, for the jitter of retries.
    """

    rehearsed = True

    def __init__(
        self,
        group: str,
        watches: Iterable[W],
        register: Register,
        policy: LeasePolicy,
        *,
        poll_interval: float,
        grace: float,
        clock: Clock,
        on_event: OnEvent,
        rng: Callable[[], float],
    ) -> None:
        super().__init__(group, grace, clock)
        self._policy, self._poll_interval = policy, poll_interval
        self._on_event, self._rng = on_event, rng
        kept: dict[int, tuple[Register, list[W]]] = {}  # by `id`: a custom register may be unhashable
        for watch in watches:
            keeper = register.shard(watch.name)
            kept.setdefault(id(keeper), (keeper, []))[1].append(watch)
        self._stores = [
            PolledStore(keeper, kept_there, clock, self._new_silence([watch.name for watch in kept_there]))
            for keeper, kept_there in kept.values()
        ]
        self._store_of = {watch.name: store for store in self._stores for watch in store.watches}
        self._watches = [watch for store in self._stores for watch in store.watches]
        self._ended: collections.deque[Callable[[], None]] = collections.deque()
        """What to call on the pool's own thread: `end` or `mark_abandoned` of a watch."""

    def _new_silence(self, leases: Collection[str]) -> OutageTracker:
        return OutageTracker(
            log,
            self.group,
            self._clock,
            first=self._policy.poll,
            longest=self._policy.longest_pause,
            rng=self._rng,
            on_event=self._on_event,
            leases=leases,
        )

    def _resign(self, lead: LeaseTerm) -> None:
        self._store_of[lead.name].resign(lead)

    # What follows is called on the pool's own thread.

    def _log_start(self) -> None:
        """Say what there is, before the first look."""

    def _poll_leases(self, store: PolledStore[W]) -> None:
        """Look at the leases of a store that are worth it, and take those that are ours to take.

        Raises:
            StoreUnavailable: it did not answer.
        """
        raise NotImplementedError

    def _seconds_until_next(self, store: PolledStore[W]) -> float:
        """Return the seconds until there is something to do at a store."""
        raise NotImplementedError

    def _main(self) -> None:
        self._log_start()
        while not self._stop.is_set():
            self._clock.wait(self._wake, min(map(self._attend, self._stores)))
            self._wake.clear()

    def _reap_finished(self) -> int:
        """Take note of the work that has ended; return how much still runs."""
        while self._ended:
            self._ended.popleft()()
        return len(self._held)

    def _attend(self, store: PolledStore[W]) -> float:
        """Do what there is to do at a store; return the seconds until there is more."""
        try:
            now, asked = self._clock.now(), False
            if glances := now >= store.next_poll_at:
                asked = store.poll_versions()
                store.next_poll_at = now + self._poll_interval
            if glances or not store.silence.failures:
                self._poll_leases(store)
            if asked:  # only now, after we may have written: a full disk can still be read
                store.silence.ends()
        except StoreUnavailable as exc:
            store.next_poll_at = self._clock.now() + store.silence.goes_on(exc)
        return self._seconds_until_next(store)

    def _attempt(self, watch: W, plan: Plan) -> LeaseTerm | None:
        """Look at a lease, and take it if the plan says so; return its term then. Log a record that cannot be read.

        Raises:
            StoreUnavailable: the store did not answer.
        """
        lead = None
        try:
            lead = watch.candidate.attempt(plan)
            watch.bad_record.over()
        except BadRecord as exc:
            if watch.bad_record.due(str(exc)):
                log.error("%s: its work cannot be run: %s", watch.name, exc)
        watch.changed = False
        return lead

    def _take(self, watch: W, lead: LeaseTerm) -> None:
        """Begin the work under a lease that we have now, in a thread of its own."""
        watch.lead = lead
        self._held.add(lead)
        self._add_thread(functools.partial(self._serve, watch, lead), f"politics-{watch.name}")

    # What follows is called on the threads of the work.

    def _serve(self, watch: W, lead: LeaseTerm) -> None:
        """Do the work under a lease, hand it over, and put the `end` of the watch into `_ended`."""
        raise NotImplementedError
