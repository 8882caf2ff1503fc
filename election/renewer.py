"""One thread for each store, which renews all leases that are held through it.

- **Renewals go together.** The leases that are due are renewed in one write, at most `BATCH` of them. One round trip
  for each would allow some 2,500 renewals a second. A lease that the store refused to renew comes last, with a read of
  its own.
- **A silent store costs one timeout, not one for each lease.** One batch finds out, and the others are tried again
  later.
- **A holder looks at its cell as often as a standby does**, by asking for the version alone. So it notices a request to
  hand over, and the loss of its record, within a poll. One process looks at most `LOOKS` times a second. With more
  leases each is looked at more rarely, and with very many only when it is renewed. No renewal waits for more than one
  look.
- **In a program that gevent or eventlet has patched**, this thread is a greenlet, and may stand still: see
  `greenlets.py`.
- **If the store sends hints**, the holder looks at each hint, and otherwise a tenth as often. Its own writes cause
  hints too, which `TermWatch` recognizes. So it asks for the version even after a hint, while a standby reads the
  record at once.
"""

import collections
import copy
import functools
import heapq
import itertools
import logging
import math
import threading
import weakref
from typing import Any

from election.clock import Clock, SystemClock
from election.errors import BadRecord, ElectionError, StoreUnavailable
from election.events import Event, EventKind
from election.register import Hints, Register
from election.rules import HINTED_POLL_FACTOR, after_hint
from election.runtime.forks import fork_detector, warn_if_uwsgi_will_fork
from election.runtime.greenlets import RealThreads, end_thread, process_ends, real_threads, start_real_thread
from election.runtime.overrides import new_thread
from election.term import LeaseTerm, Renewal

log = logging.getLogger("election")


BATCH = 192
"""The most leases that are renewed together. Each of them counts from a moment before all are sent.

A batch of 256 makes so many objects that Python's garbage collector runs in the middle of each.
"""
SILENCE = 10.0
"""Seconds without looks after a store has not answered. They end earlier if it answers a renewal."""
LOOKS = 500
"""The most looks in a second, however many leases there are."""
STALE = 100
"""How many entries for terms that are over are kept: plans, as long as others are fewer, and hints."""
STOOD_STILL = 1.0
"""Seconds by which the renewer may wake up too late before it says so."""
STANDBY = 0.1
"""Seconds between two looks of the real thread that stands by for greenlets."""


class LeaseRenewer:
    """Renews the terms that it was given when they are due, and looks at their cells in between.

    `start` makes a daemon thread, which ends by itself when there is nothing more to renew. Tests call `renew_due`
    instead.
    """

    def __init__(self, clock: Clock) -> None:
        self.forked = fork_detector()
        self._clock = clock
        # Two heaps of times, each with a number that orders equal times, and with the number of a watch. The garbage
        # collector need not look at such tuples. With terms in them, ten thousand leases cost a tenth more time.
        self._due: list[tuple[float, int, int]] = []
        self._looks: list[tuple[float, int, int]] = []
        self._numbered: dict[int, TermWatch] = {}
        self._watches: dict[LeaseTerm, TermWatch] = {}
        self._hints: collections.deque[tuple[float, str, Hints]] = collections.deque()
        """Hints for terms that are over, and when to end them."""
        self._order = itertools.count()
        self._lock = threading.Lock()
        self._wake = threading.Event()
        self._thread: threading.Thread | None = None
        self._failing = False
        self._standing_in = False
        """Whether a real thread has renewed a lease, in the place of a greenlet that stood still."""
        self._silent_until = -math.inf
        """The store did not answer the last look or renewal, so no cell is looked at until then."""
        self._trip = 0.0
        """Seconds that the last look or renewal took."""

    def add(self, term: LeaseTerm) -> None:
        """Renew `term` from now on, until it is over."""
        watch = TermWatch(term, next(self._order))
        with self._lock:
            self._watches[term] = self._numbered[watch.number] = watch
            self._plan(self._due, term.renew_at, watch.number)
            self._look_at(watch, self._clock.now() + max(term.policy.poll, len(self._due) / LOOKS))
            first = watch.number in (self._due[0][2], self._looks[0][2])
        watch.hints = term.register.watch(term.name, functools.partial(self._hear, weakref.ref(term)))
        term.lost.subscribe(functools.partial(self._let_go, term))
        self._let_go(term)  # it may be over by now
        if first:
            self._wake.set()

    keep = add
    """Its old name."""

    def _hear(self, heard: "weakref.ref[LeaseTerm]") -> None:
        """Have the cell of a term looked at soon, because of a hint. Called in a thread of the register."""
        term = heard()
        with self._lock:
            watch = self._watches.get(term) if term else None
            if term is None or watch is None:
                return
            watch.heard += 1
            if watch.heard > 1:  # a look is planned already
                return
            look_at, watch.full = after_hint(watch.full, term.policy, self._clock.now())
            if look_at < watch.look_at:
                self._look_at(watch, look_at)
        self._wake.set()

    def _plan(self, heap: list[tuple[float, int, int]], when: float, number: int) -> None:
        """Put a watch on one of the heaps. Called under the lock."""
        heapq.heappush(heap, (when, next(self._order), number))

    def _look_at(self, watch: "TermWatch", when: float) -> None:
        """Plan the next look at a cell, in place of the one that was planned before. Called under the lock."""
        watch.look_at = when
        self._plan(self._looks, when, watch.number)

    def _let_go(self, term: LeaseTerm) -> None:
        """Forget a term if it is over, at once: a process may have very many short locks with a long ttl.

        Its hints end when its next renewal would have been due. Most processes campaign again soon, and the store's
        stream of hints then goes on. But not many hints wait for that.
        """
        if term.valid:
            return
        with self._lock:
            if not (watch := self._watches.pop(term, None)):
                return
            del self._numbered[watch.number]
            if len(self._due) > 2 * len(self._watches) + STALE:
                for heap in (self._due, self._looks):
                    heap[:] = [plan for plan in heap if plan[2] in self._numbered]
                    heapq.heapify(heap)
            if watch.hints:
                self._hints.append((term.renew_at, term.name, watch.hints))
        self._end_hints(-math.inf)

    def _end_hints(self, now: float) -> None:
        """End the hints that are due, and the oldest ones if there are many."""
        while True:
            with self._lock:
                if not self._hints or (self._hints[0][0] > now and len(self._hints) <= STALE):
                    return
                _, name, hints = self._hints.popleft()
            try:
                hints.close()
            except Exception:  # a user's own store may raise anything: the other leases are renewed all the same
                log.exception("%s: cannot end the hints", name)

    def start(self) -> None:
        """Start the thread that renews, if it does not run yet."""
        with self._lock:
            if self._thread is None:
                thread = new_thread(self._run, "election-renewer")
                thread.start()  # if this fails, `_thread` stays None, and the next call tries again
                self._thread = thread
                if real := real_threads():
                    start_real_thread(real, functools.partial(self._stand_by, thread, real))

    def renew_due(self) -> float | None:
        """Renew and look where this is due. Return when something is due next, or None if there is nothing to renew."""
        begun = self._clock.now()
        self._renew_all()
        # One at a time: no renewal waits for more than one look.
        while self._look(begun):
            self._renew_all()
        with self._lock:
            next_due = min(heap[0][0] for heap in (self._due, self._looks) if heap) if self._due else None
        self._end_hints(math.inf if next_due is None else begun)
        return next_due

    def _renew_all(self) -> None:
        """Renew all leases that are due."""
        now, silent = self._clock.now(), False
        while batch := self._pop_due(now):
            # Once the store is silent, the other batches are not sent. Each would wait for a timeout.
            answered = {} if silent else self._renew(batch)
            silent = len(answered) < len(batch)
            with self._lock:
                for term in batch:
                    if watch := self._watches.get(term):  # it may be over by now
                        self._plan(self._due, answered.get(term) or term.retry_at(now), watch.number)

    def _pop_due(self, now: float) -> list[LeaseTerm]:
        """Return the terms to renew now, at most `BATCH`.

        If one is due, all that are due within the next hundredth of a ttl are renewed together with it.
        """
        batch, over = list[LeaseTerm](), list[LeaseTerm]()
        with self._lock:
            soon = now
            while self._due and self._due[0][0] <= soon and len(batch) < BATCH:
                number = heapq.heappop(self._due)[2]
                if not (watch := self._numbered.get(number)):
                    continue
                term = watch.term
                if not term.valid:
                    over.append(term)
                    continue
                soon = now + term.ttl / 100
                if term.renew_at > soon:  # another thread has renewed it meanwhile
                    self._plan(self._due, term.renew_at, number)
                else:
                    batch.append(term)
        for term in over:
            self._let_go(term)
        return batch

    def _renew(self, batch: list[LeaseTerm]) -> dict[LeaseTerm, float]:
        """Renew these terms. Return when each is due again, but leave out those for which the store failed."""
        due: dict[LeaseTerm, float] = {}
        stores: dict[int, list[Renewal]] = {}
        for term in batch:
            try:
                renewal = term.begin_renewal()
            except Exception:  # its note cannot be written: this term will run out, and the others go on
                log.exception("%s: cannot renew, %.1f s of leadership left", term.name, term.remaining())
                renewal = None
            if renewal:
                stores.setdefault(id(term.register), []).append(renewal)
            else:
                due[term] = term.retry_at(self._clock.now())
        for renewals in stores.values():
            refused: list[LeaseTerm] = []
            sent = self._clock.now()
            answers = _swap(renewals[0].term.register, renewals)
            self._trip = self._clock.now() - sent
            for renewal, version in zip(renewals, answers, strict=True):
                term = renewal.term
                try:
                    if not term.end_renewal(renewal, version):
                        refused.append(term)
                    else:
                        due[term] = term.renew_at
                        self._report(term)
                except StoreUnavailable as exc:
                    self._report(term, exc)
            # Each of these waits for answers of its own, so they come last.
            for term in refused:
                if again := self._renew_alone(term):
                    due[term] = again
                else:
                    break
        return due

    def _renew_alone(self, term: LeaseTerm) -> float | None:
        """Renew a term whose cell has changed. Return when it is due again, or None if the store did not answer."""
        try:
            due = term.renew(changed=True)
        except StoreUnavailable as exc:
            self._report(term, exc)
            return None
        except BadRecord as exc:  # the store has answered, so the other leases need not wait
            self._report(term, exc)
            return term.retry_at(self._clock.now())
        except Exception:
            log.exception("%s: cannot renew, %.1f s of leadership left", term.name, term.remaining())
            return term.retry_at(self._clock.now())
        self._report(term)
        return due

    def _report(self, term: LeaseTerm, trouble: ElectionError | None = None) -> None:
        """Log once that renewals fail, and once that they succeed again."""
        if trouble and not self._failing:
            failed = Event(EventKind.RENEWAL_FAILED, term.name, term.fence, reason=str(trouble))
            text = "%s: cannot renew, %.1f s of leadership left: %s"
            log.warning(text, term.name, term.remaining(), trouble, extra=failed.fields)
        elif self._failing and not trouble:
            log.info("%s: renewed again", term.name, extra=Event(EventKind.RENEWED, term.name, term.fence).fields)
        self._failing = trouble is not None
        self._silent_until = self._clock.now() + SILENCE if isinstance(trouble, StoreUnavailable) else -math.inf

    def _look(self, until: float) -> bool:
        """Look at one cell if a look is due by `until`, and renew the lease if the cell has changed.

        Return whether a look was due.
        """
        with self._lock:
            if not self._looks or self._looks[0][0] > until:
                return False
            planned, _, number = heapq.heappop(self._looks)
            watch = self._numbered.get(number)
            if watch is None or watch.look_at != planned:
                return True  # the term is over, or another look was planned instead of this one
            term = watch.term
            renewal_due = self._due[0][0] if self._due else term.renew_at
            heard, watch.heard, watch.look_at = watch.heard, 0, math.inf
            rarest = len(self._due) / LOOKS
        if not term.valid:
            return True
        now, every = self._clock.now(), max(watch.every(), rarest)
        due = term.written_at + every  # what was just written need not be looked at
        if heard and term.writing:
            due = (
                now + term.policy.poll / HINTED_POLL_FACTOR
            )  # by then it is known whether our own write has caused the hint
        elif due <= now or (heard and not watch.is_echo(heard, now)):
            due, heard = self._look_now(term, now, every, heard, renewal_due)
        else:
            heard = 0
        with self._lock:
            watch.heard += heard
            if due < watch.look_at:  # unless a hint came meanwhile
                self._look_at(watch, due)
        return True

    def _look_now(self, term: LeaseTerm, now: float, every: float, heard: int, renewal_due: float) -> tuple[float, int]:
        """Look, unless that could delay a renewal. Return when to look again, and how many hints still want a look."""
        # A silent store must not cost a timeout for each lease, and a slow one must not delay a renewal.
        if now + 2 * self._trip >= renewal_due or now < self._silent_until:
            return now + (min(every, term.policy.poll) if heard else every), heard
        try:
            with term.asking:
                unchanged = term.left or term.is_unchanged()
            self._trip = self._clock.now() - now
            if not unchanged:
                self._renew_alone(term)
        except StoreUnavailable:  # the next renewal reports it
            self._silent_until = self._clock.now() + SILENCE
        except Exception:
            log.exception("%s: cannot look at the lease", term.name)
        return now + every, 0

    def _stand_by(self, thread: threading.Thread, real: RealThreads) -> None:
        """Renew what is overdue, since the greenlet `thread`, which should do it, stands still. Return when that ends.

        A real thread calls this. It takes no lock: a greenlet that stands still may hold that.
        """
        stores: dict[int, Register | None] = {}
        while self._thread is thread and not self.forked() and not process_ends():
            real.sleep(STANDBY)
            for term in list(self._watches):
                if term.left or not term.valid or self._clock.now() < term.retry_at(term.renew_at):
                    continue
                try:
                    if id(term.register) not in stores:
                        stores[id(term.register)] = _another(term.register)
                    if (store := stores[id(term.register)]) and term.renew_aside(store):
                        self._say_who_renews(term)
                except ElectionError:  # the greenlets report a store that does not answer
                    log.debug("%s: cannot be renewed in a real thread, either", term.name, exc_info=True)
                except Exception:
                    log.exception("%s: cannot be renewed in a real thread", term.name)
        if stores:
            for store in filter(None, stores.values()):
                store.close()
            end_thread()

    def _say_who_renews(self, term: LeaseTerm) -> None:
        if not self._standing_in:
            self._standing_in = True
            text = "%s: something blocks all greenlets of this process. Meanwhile a real thread renews its leases, but "
            log.warning(text + "nothing else runs, and nobody can stop the work", term.name)

    def _run(self) -> None:
        while True:
            self._wake.clear()
            next_due = self.renew_due()
            if next_due is None:
                with self._lock:
                    if not self._due:
                        self._thread = None
                        return
                continue
            begun = self._clock.now()  # later than `next_due` if the store has been slow
            self._clock.wait(self._wake, next_due - begun)
            if (late := self._clock.now() - max(begun, next_due)) > STOOD_STILL:
                log.info("this process stood still for %.1f s: was it stopped, or has it too little CPU time?", late)


class TermWatch:
    """When the renewer looks at one term's cell, and which hints it has heard."""

    def __init__(self, term: LeaseTerm, number: int) -> None:
        self.term, self.number = term, number
        self.hints: Hints | None = None
        self.heard = 0
        """How many hints have come since the last look began."""
        self.full = 0.0
        """See `after_hint`."""
        self.look_at = math.inf
        """When the next look is planned. It is infinite while a look is under way."""
        # When the holder's write was sent whose hint was recognized last. At first it is the takeover: its hint came
        # before this watch.
        self._echoed = term.written_at

    def every(self) -> float:
        """Return the seconds between two looks, which are those of a standby."""
        try:
            live = self.hints is not None and self.hints.live
        except Exception:  # a user's own store may raise anything
            log.exception("%s: cannot tell whether hints are live", self.term.name)
            live = False
        return self.term.policy.poll * (HINTED_POLL_FACTOR if live else 1)

    def is_echo(self, heard: int, now: float) -> bool:
        """Return whether the hints that were heard come only from the holder's own last write.

        Each write of the holder soon causes one hint. So a single hint within a poll after a write is taken for that
        one, once for each write. If somebody else writes in that time, a second hint comes, and causes a look. If only
        one of the two hints arrives, the next look without a hint finds the change.
        """
        written = self.term.written_at
        if heard > 1 or written == self._echoed or now >= written + self.term.policy.poll:
            return False
        self._echoed = written
        return True


def _swap(register: Register, renewals: list[Renewal]) -> list[Any | StoreUnavailable | None]:
    """Send these renewals and return the answers; None for a term that has resigned meanwhile.

    A user's own store may raise anything. That counts as no answer.
    """
    for renewal in renewals:
        renewal.term.asking.acquire()
    try:
        sent = [not renewal.term.left for renewal in renewals]
        swaps = [renewal.swap for renewal in itertools.compress(renewals, sent)]
        answers = register.swap_many(swaps) if swaps else []
        if len(answers) != len(swaps):
            raise TypeError(f"{len(answers)} answers to {len(swaps)} swaps")
    except Exception as exc:
        log.exception("the store failed")
        return [StoreUnavailable(f"the store failed: {exc!r}")] * len(renewals)
    finally:
        for renewal in renewals:
            renewal.term.asking.release()
    following = iter(answers)
    return [next(following) if each else None for each in sent]


def _another(register: Register) -> Register | None:
    """Return another register for the same store, with connections of its own; None if that is impossible."""
    try:
        return copy.copy(register)
    except TypeError as exc:
        log.warning("leases are lost while something blocks all greenlets, since %s", exc)
        return None


# A renewer refers to its register only through its terms. So both can be garbage-collected when nobody leads any more.
# Registers are keyed by `id` throughout: a custom one may be unhashable, or equal to another (a dataclass, say).
_renewers: dict[int, LeaseRenewer] = {}


def renew_in_background(register: Register, term: LeaseTerm) -> None:
    """Have `term` renewed by this process's thread for `register`."""
    new = LeaseRenewer(SystemClock())
    renewer = _renewers.setdefault(id(register), new)
    if renewer is new:
        weakref.finalize(register, _renewers.pop, id(register), None).atexit = False
    if renewer.forked():
        # A forked child has no thread of its parent, and must not renew the terms of its parent.
        renewer = _renewers[id(register)] = new
    renewer.add(term)
    warn_if_uwsgi_will_fork()
    renewer.start()
