"""How a lock waits until one of its leases is free.

- **What an acquisition has seen is kept for the next one.** A permit whose holder has died is noticed by seeing its
  record unchanged for a whole lease. While other permits become free soon, no single acquisition lasts that long, and
  that permit would be lost for ever.
- **An acquisition that tries only once waits for a holder that may have died**, for one lease at most. Otherwise a
  program that is started again and again would never see the record for long enough.
- **One question finds out which of several held leases have changed.**
"""

import functools
import logging
import math
import random
import threading
from collections.abc import Sequence

from election.candidate import Candidate, Plan
from election.clock import SystemClock, wall_ms
from election.errors import ElectionError, NotElected, StoreUnavailable
from election.lease import LeasePolicy
from election.locks.parent_lock import refuse_to_wait
from election.locks.rules import inherited_metadata, seems_held
from election.locks.shared_lease import LockCandidate, turn_of
from election.record import State
from election.register import Hints, Register
from election.renewer import renew_in_background
from election.retries import LogThrottle, backoff
from election.rules import View, after_hint, next_look
from election.runtime.greenlets import in_event_loop
from election.term import LeaseTerm, Note

log = logging.getLogger("election")

# And not `await asyncio.to_thread(lock.acquire)`: if that is cancelled, its thread gets the lock for nobody.
IN_COROUTINES = (
    "in a coroutine write `async with politics.lead(...)`, or `await asyncio.to_thread(work)`, where `work` takes and "
    "releases the lock"
)


def keep_date(view: View) -> Note:
    """Take the lease whenever it is free, and carry on the metadata that belongs to all holders."""
    return inherited_metadata(view.record)


class WaitStrategy:
    """How a thread waits, and logs what it waits for. Subclass it to wait for something else as well."""

    def __init__(self) -> None:
        self._clock, self._news = SystemClock(), threading.Event()
        self._silence = LogThrottle(log, self._clock)

    def wake(self) -> None:
        """End the pause. You may call this from any thread."""
        self._news.set()

    def pause(self, seconds: float) -> None:
        """Wait for so many seconds, or until `wake` is called."""
        self._clock.wait(self._news, seconds)
        self._news.clear()

    def tell(self, name: str, trouble: StoreUnavailable | None) -> None:
        """Log what `name` waits for: a store that does not answer, or a holder (None). Called before each pause."""
        if in_event_loop():
            _warn_of_event_loop(name)
        if trouble is None:
            self._silence.over()
        elif self._silence.due("silence"):
            log.warning("%s: waiting for the store: %s", name, trouble)


@functools.lru_cache(100)  # so that it is said once for each lock
def _warn_of_event_loop(name: str) -> None:
    log.warning("%s: all tasks of this event loop stand still while one waits for the lock: %s", name, IN_COROUTINES)


class Acquisition:
    """The acquisition of one lock: candidates for the leases of which one is enough.

    `Candidate.campaign` would not do: this waits for any one of several leases, and after Ctrl-C it holds none.

    Args:
        register: the store.
        name: the name of the lock, for messages.
        leases: the names of its leases.
        policy: their timings.
        kind: the class of the candidates.
        seen: what earlier acquisitions have seen of each lease. This one adds to it.
        plan: see `election.candidate.Plan`; what it raises ends the acquisition.
        waiting: see `WaitStrategy`.
    """

    def __init__(
        self,
        register: Register,
        name: str,
        leases: Sequence[str],
        policy: LeasePolicy,
        kind: type[LockCandidate],
        seen: dict[str, View],
        plan: Plan = keep_date,
        waiting: WaitStrategy | None = None,
    ) -> None:
        self._name, self._policy, self._plan, self._waiting = name, policy, plan, waiting or WaitStrategy()
        self._clock, self._seen = SystemClock(), seen
        # In random order, so that processes which begin at the same moment do not all try the same lease first.
        shuffled = random.sample(leases, len(leases))
        self._candidates = [kind(register, each, policy, renew_with=self._begin) for each in shuffled]
        shards: dict[int, tuple[Register, list[LockCandidate]]] = {}  # by `id`: a custom register may be unhashable
        for candidate in self._candidates:
            candidate.view = seen.get(candidate.name, candidate.view)
            shard = register.shard(candidate.name)
            shards.setdefault(id(shard), (shard, []))[1].append(candidate)
        self._shards = list(shards.values())
        self._first: dict[str, View] = {}
        """The first view of each lease in this acquisition."""
        self._watches: dict[str, Hints | None] = {}
        self._begun: list[LeaseTerm] = []
        self._for_turn: Candidate | None = None
        self._turn: LeaseTerm | None = None
        """The lease `turn_of(name)`, which a writer holds while it waits for sharers."""

    def _begin(self, register: Register, term: LeaseTerm) -> None:
        self._begun.append(term)
        try:
            renew_in_background(register, term)
        except RuntimeError as exc:
            if "interpreter shutdown" not in str(exc):
                raise
            # An exit handler takes a lock, and Python 3.12 starts no threads for it. What it does is mostly short.
            log.info("%s: held for %.1f s at most, since nothing renews it: %s", self._name, term.remaining(), exc)

    def run(self, timeout: float | None) -> LeaseTerm:
        """Wait for one of the leases, and return its term.

        For holders that are alive, wait at most `timeout` seconds (None: for ever). If a holder may have died, wait
        until that is certain, for one lease at most.

        Raises:
            NotElected: all leases are held. It is raised at once if those who hold them wait for this process.
            StoreUnavailable: the store did not answer in time, or waiting would not mend it.
            BadRecord: a cell holds something that is not a lease.
        """
        try:
            try:
                return self._wait(math.inf if timeout is None else self._clock.now() + timeout)
            finally:
                self._tidy_up()
        except BaseException as exc:  # such as Ctrl-C: a lease that was won just now must not be held for ever
            for term in self._begun:
                term.resign()
            if not isinstance(exc, ElectionError):
                for candidate in self._candidates:
                    candidate.withdraw()
            raise

    def _tidy_up(self) -> None:
        self._seen |= {each.name: each.view.after_trying(None) for each in self._candidates}
        for hints in filter(None, self._watches.values()):
            hints.close()
        if self._turn:
            self._turn.resign()

    def _wait(self, end: float) -> LeaseTerm:
        failures, full = 0, 0.0
        while True:
            look_at, full = after_hint(full, self._policy, self._clock.now())
            self._clock.wait(threading.Event(), look_at - self._clock.now())  # however many hints come
            trouble: StoreUnavailable | None = None
            try:
                if term := self._look():
                    return term
                self._refuse_if_held(end)
                failures, rest = 0, self._next_look()
            except StoreUnavailable as exc:
                if exc.permanent or self._clock.now() >= end:
                    raise
                trouble, failures = exc, failures + 1
                rest = backoff(failures, random.random(), first=self._policy.poll, longest=self._policy.longest_pause)
            self._waiting.tell(self._name, trouble)
            remaining = end - self._clock.now()
            self._waiting.pause(min(rest, remaining) if remaining > 0 else rest)

    def _refuse_if_held(self, end: float) -> None:
        """Raise `NotElected` after `end`, unless a holder may have died. Until then let no new sharer join."""
        refuse_to_wait(self._name, {each.name: each.view.record for each in self._candidates})
        if self._clock.now() < end:
            if not (self._turn and self._turn.valid) and self._candidates[0].waits_for_sharers():
                if not self._for_turn:
                    register, name = self._shards[0][0], turn_of(self._name)
                    self._for_turn = Candidate(register, name, self._policy, renew_with=self._begin)
                self._turn = self._for_turn.attempt()
        elif all(seems_held(self._first[each.name], each.view, wall_ms()) for each in self._candidates):
            holders = ", ".join(each.holder() for each in self._candidates)
            raise NotElected(f"{self._name} is held by {holders}")

    def _look(self) -> LeaseTerm | None:
        """Take the first lease that is free, and return its term; None if all are held.

        Raises:
            StoreUnavailable: a server did not answer, and no other one keeps a lease that is free.
        """
        trouble: StoreUnavailable | None = None
        for register, candidates in self._shards:
            try:
                for candidate in self._changed(register, candidates):
                    if term := candidate.attempt(self._plan):
                        return term
                    self._first.setdefault(candidate.name, candidate.view)
            except StoreUnavailable as exc:  # do not ask for this server's other leases: each would wait for a timeout
                trouble = exc
        if trouble:
            raise trouble
        return None

    def _changed(self, register: Register, candidates: list[LockCandidate]) -> list[LockCandidate]:
        """Return the candidates that may be able to lead now. If all leases were held, one question finds out which."""
        if len(candidates) == 1 or not all(each.name in self._first for each in candidates):
            return candidates
        versions, now = register.versions([each.name for each in candidates]), self._clock.now()
        pairs = zip(candidates, versions, strict=True)
        return [each for each, version in pairs if version != each.view.version or may_be_free(each, now)]

    def _next_look(self) -> float:
        """Return in how many seconds to look again. From the first pause on, hints may end the pause earlier."""
        if not self._watches:
            for register, candidates in self._shards:
                for each in candidates:
                    self._watches[each.name] = register.watch(each.name, self._waiting.wake)
            return self._policy.poll  # something may have changed before the hints began
        now, rest = self._clock.now(), math.inf
        for each in self._candidates:
            hints = self._watches[each.name]
            live = hints is not None and hints.live
            rest = min(rest, next_look(each.view, self._policy, now if live else math.inf, live))
        return rest


def may_be_free(candidate: Candidate, now: float) -> bool:
    """Return whether the lease may be free now although its record is still the one that was seen."""
    view = candidate.view
    return view.record is None or view.record.state is not State.HELD or now >= view.free_at(candidate.policy)
