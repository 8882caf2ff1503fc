"""A term: the time for which one leader can prove that it leads.

- `valid` compares the deadline with the clock. It takes no lock and asks no network, so it is cheap enough to be asked
  before each effect.
- `lost` does the same. No thread has to set it, so the work learns that the lease is over even if the lease renewer
  hangs.
- A request to resign is a field of the record, and deletes nothing. A leader that ignores it stays the leader.
"""

import contextlib
import logging
import sys
import threading
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from election._compat import RENAMED
from election.cell import LeaseCell, read_record
from election.clock import Clock, LostEvent
from election.errors import BadPolicy, BadRecord, ElectionError, LeadershipLost, StoreUnavailable
from election.events import Event, EventKind, OnEvent, emit_event
from election.lease import Lease, LeasePolicy
from election.record import Record, State, merge_orders
from election.register import Register, Swap
from election.rules import Lost, expired, reconcile, renewed
from election.runtime.forks import fork_detector
from election.runtime.lazy_imports import lazy_getattr

log = logging.getLogger("election")

RESIGN_REQUESTED = "asked to hand over"
"""The reason of a term that ends because somebody has asked its leader to resign (`ask_to_resign`)."""

MOMENT = 0.1
"""Seconds for which the garbage collector waits for a handover. A store mostly answers sooner."""

Note = Mapping[str, Any] | Callable[[float], Mapping[str, Any]]
"""A holder's metadata, the field `note` of its record: a mapping, or a function of the time that returns one."""


def metadata_at(metadata: Note, now: float) -> Mapping[str, Any]:
    """Return the mapping that is to be written at `now`."""
    return metadata(now) if callable(metadata) else metadata


class LeaseTerm:
    """The time of one leader, from its election until it resigns or can no longer prove that it leads.

    You may use all members from any thread. The end of the `with` block resigns. If you drop a term without `resign`,
    its lease is renewed until the process ends. In a forked child the term is never valid.

    Your process may be paused after it has read `valid` and before its effect lands. So send `fence` along with the
    effect, and let the place where it lands refuse every number that is smaller than the largest it has seen
    (`FenceGuard`).
    """

    def __init__(
        self,
        cell: LeaseCell,
        lease: Lease,
        *,
        note: Note,
        clock: Clock,
        on_open: Callable[[Record, Any], None],
        on_event: OnEvent | None = None,
    ) -> None:
        self.name = cell.name
        self.fence = lease.record.fence
        """A number that is larger than that of every earlier term of this name."""
        self.lost = LostEvent(self)
        """Set when the work must stop: the lease is over, or somebody asked the holder to hand over."""
        self._cell, self._lease, self._metadata, self._clock = cell, lease, note, clock
        self._on_open, self._on_event = on_open, on_event
        self._record = lease.record  # with the orders that were there at the last look
        self._rewrite: Callable[[Mapping[str, Any]], bytes] | None = None
        self._store = ""  # the store's generation in what `_rewrite` encodes
        self._forked = fork_detector()
        self._asked = ""
        self._ended = ""
        self.left = False
        """Whether this term has resigned. Then send the store no more requests for it: the store may be closed."""
        self._writing = threading.Lock()  # held by a thread from before its write until the store has answered
        self._settling = threading.Lock()  # held while a confirmed write becomes the present lease
        self.asking = threading.Lock()
        """Held by the lease renewer while it asks the store for this term. It does so only while `left` is false."""

    @property
    def register(self) -> Register:
        """The store that keeps the lease. For the lease renewer."""
        return self._cell.register

    @property
    def orders(self) -> Mapping[str, Any]:
        """What operators have ordered (`election.cell.write_orders`), as of the last look at the record."""
        return self._record.orders

    @property
    def valid(self) -> bool:
        """Whether leadership is proven now. Once this is false, it stays false."""
        if self._ended or self._forked():
            return False
        if self._clock.now() < self._lease.deadline:
            return True
        # Note the end. Otherwise a renewal that another thread is just accepting could make the term valid again.
        self._ended = self._asked or expired(self._lease)
        return False

    def remaining(self) -> float:
        """Return for how many seconds leadership is still proven, without another renewal; 0.0 if the term is over."""
        return max(0.0, self._lease.deadline - self._clock.now()) if self.valid else 0.0

    @property
    def reason(self) -> str:
        """Why `lost` is set, in words; empty while it is not set."""
        if self._forked():
            return "this process is a fork of the leader"
        if self._ended:
            return self._ended
        return self._asked if self.valid else expired(self._lease)

    def check(self) -> None:
        """Do nothing while the work may go on, and raise when it must stop.

        Raises:
            LeadershipLost: leadership can no longer be proven, or the holder was asked to stop.
        """
        if self.lost.is_set():
            raise LeadershipLost(f"{self.name}: leadership lost (fence {self.fence}): {self.reason}")

    def ask_to_stop(self, reason: str) -> None:
        """Set `lost`, so that the work stops. The lease is still renewed until `resign`."""
        self._asked = self._asked or reason or "asked to stop"
        self.lost.wake()

    def proclaim(self, note: Note) -> None:
        """Write `note`, metadata of yours, into the record now and at each renewal.

        Raises:
            LeadershipLost: the term is over. Whether the note was written is unknown.
            StoreUnavailable: the store did not answer. The next renewal writes the note.
            BadPolicy: the note is not JSON or is too long. The earlier note stays.
        """
        if self.valid:  # never so in a forked child, which could wait for ever for a lock that its parent held
            with self._writing:
                before, self._metadata = self._metadata, note
                try:
                    self._write(note)
                except BadPolicy:
                    self._metadata = before
                    raise
        if not self.valid:
            raise LeadershipLost(f"{self.name}: leadership lost (fence {self.fence}): {self.reason}")

    def resign(self, *, silent: bool = False) -> bool:
        """End the term and hand over, so that others may lead at once. If the store fails, nothing is raised.

        Args:
            silent: the store is known not to answer, so do not ask it. Then others lead only after the lease is over.

        Returns:
            False if the store was asked and did not answer.
        """
        if self._forked():
            return True
        with self._writing:
            resigned, self.left = self.left, True
            led, lease, answered = self.valid and not silent, self._lease, True
            # Stop leading first: once the record is open, somebody else leads.
            self._end("resigned")
            try:
                if led:
                    self._open(lease)
            except (StoreUnavailable, BadRecord) as exc:
                log.warning("%s: could not hand over, so the others wait until the lease is over: %s", self.name, exc)
                answered = isinstance(exc, BadRecord)
        if led:
            with self.asking:  # wait for the renewer: our caller may close the store next, and a request would open it
                pass
        if not resigned:
            emit_event(self._on_event, Event(EventKind.ENDED, self.name, self.fence, reason=self._ended))
        return answered

    def _open(self, lease: Lease) -> None:
        """Swap our record for an open one. If it was lost and a vacant record is there, swap that."""
        metadata, expected = metadata_at(self._metadata, self._clock.now()), lease.version
        record = self._cell.record(
            self.fence, State.OPEN, ttl=lease.policy.ttl, note=metadata, before=self._record, over=expected
        )
        while (version := self._cell.swap(record, expected)) is None:
            found, expected = self._cell.read()
            # Write nothing into an empty cell. That could land late, after another leader's record was lost in turn.
            # After our deadline do not replace a vacant record. It may be there because the record of a later leader
            # was lost, and that one leads on.
            if found is None or self._clock.now() >= lease.deadline:
                return
            # The record is ours whatever its `seq`: a renewal that the store did not answer may have landed.
            if (found.holder, found.fence) != (record.holder, record.fence) and found.state is not State.VACANT:
                return
            record = replace(merge_orders(record, found), store=self._cell.generation(expected))
        self._on_open(record, version)

    def renew(self, *, changed: bool = False) -> float:
        """Renew the lease, and return when to renew it again, in seconds on the term's clock. For the lease renewer.

        Args:
            changed: the cell is known not to have what this term wrote last, so read it first.

        Raises:
            StoreUnavailable: the store did not answer.
            BadRecord: somebody has overwritten the cell with something that is not a lease.
        """
        begun = self._clock.now()
        try:
            with self._writing:
                self._write(self._metadata, changed=changed)
        except ElectionError as exc:
            self._report_failure(exc)
            raise
        self._report(begun)
        return self._lease.renew_at

    def renew_aside(self, register: Register) -> bool:
        """Renew the lease by way of another register for the same store; return whether that succeeded.

        This takes no lock: the thread that holds it may stand still. Any other write of this term may come first, or
        replace this one, and then finds our own record. For the lease renewer.

        Raises:
            StoreUnavailable, BadRecord: as for `renew`.
        """
        lease = self._lease
        found, version = read_record(register, self.name)
        if found is None or found.state is not State.HELD or found.key[:2] != lease.record.key[:2]:
            return False  # `renew` decides what follows from that
        sent = self._clock.now()
        written = register.swap(self.name, self._cell.again(found).encode(), version)
        if written is None or self._lease is not lease:
            return False
        outcome = renewed(lease, written, sent, self._clock.now())
        if isinstance(outcome, Lease):
            self._lease = outcome
        return isinstance(outcome, Lease)

    def begin_renewal(self) -> "Renewal | None":
        """Return a renewal that is to be sent now, together with others; None if another thread is just writing.

        If it succeeds, the lease counts from this moment. For the lease renewer.

        Raises:
            BadPolicy: the note is a function, and has returned something that cannot be written.
        """
        if not self._writing.acquire(blocking=False):
            return None
        try:
            lease, sent = self._lease, self._clock.now()
            data = self._encode(metadata_at(self._metadata, sent), lease.version)
            return Renewal(self, lease, sent, Swap(self.name, data, lease.version))
        finally:
            self._writing.release()

    def end_renewal(self, renewal: "Renewal", version: Any | StoreUnavailable | None) -> bool:
        """Take the store's answer to a renewal, `version`. Return False if the store has refused the renewal.

        For the lease renewer. After False call `renew(changed=True)`, which reads the cell before it writes.

        Raises:
            StoreUnavailable: the store did not answer, and this error is the `version`.
        """
        if isinstance(version, StoreUnavailable):
            self._report_failure(version)
            raise version
        if self._lease is not renewal.lease:
            return True  # another write of this term was confirmed meanwhile, and renewed the lease
        if version is None:
            return self._writing.locked()  # another thread is writing, and finds out what is in the cell
        self._accept(version, renewal.sent)
        self._report(renewal.sent)
        return True

    def is_unchanged(self) -> bool:
        """Return whether the cell still has what this term wrote last, by one look. For the lease renewer.

        Raises:
            StoreUnavailable: the store did not answer.
        """
        lease = self._lease
        version = self.register.version(self.name)
        return bool(version == lease.version) or self._lease is not lease

    @property
    def writing(self) -> bool:
        """Whether a thread is just writing, and so finds out what is in the cell."""
        return self._writing.locked()

    @property
    def renew_at(self) -> float:
        """When the lease is to be renewed next, in seconds on the term's clock."""
        return self._lease.renew_at

    @property
    def ttl(self) -> float:
        """The length of the lease in seconds."""
        return self._lease.policy.ttl

    @property
    def written_at(self) -> float:
        """When the last confirmed write was sent, in seconds on the term's clock."""
        return self._lease.sent

    @property
    def policy(self) -> LeasePolicy:
        """The timings of the lease."""
        return self._lease.policy

    def retry_at(self, now: float) -> float:
        """Return when to try again after a renewal has failed at `now`."""
        return now + self._lease.policy.retry_every

    def _write(self, metadata: Note, *, changed: bool = False) -> None:
        expected = None if changed else self._lease.version
        while self.valid:
            lease, sent = self._lease, self._clock.now()
            written = metadata_at(metadata, sent)
            # `expected` is None if the cell is known to have changed, or if somebody filled the empty cell before us.
            if expected is not None:
                version = self.register.swap(self.name, self._encode(written, expected), expected)
                if version is not None:
                    return self._accept(version, sent)
                if self._lease is not lease:  # a renewal by the lease renewer was confirmed meanwhile
                    expected = self._lease.version
                    continue
            found, expected = self._cell.read()
            verdict = reconcile(lease, found, self._clock.now())
            if isinstance(verdict, Lost):
                return self._end(verdict.reason)
            if verdict.asked:
                self.ask_to_stop(RESIGN_REQUESTED)
            if found is None:
                expected = self._post(written)
            elif (record := merge_orders(self._record, found)) != self._record:
                self._record, self._rewrite = record, None
        return None

    def _encode(self, metadata: Mapping[str, Any], over: Any) -> bytes:
        """Return the bytes of our next record, which is to replace the version `over`. It gets a number of its own."""
        store = self._cell.generation(over)
        if self._rewrite is None or store != self._store:
            self._rewrite = self._cell.rewriter(replace(self._record, store=store))
            self._store = store
        return self._rewrite(metadata)

    def _accept(self, version: Any, sent: float) -> None:
        """Let the lease count from a confirmed write. Of two writes, the one that was sent later has landed later."""
        with self._settling:
            if sent < self._lease.sent:
                return
            outcome = renewed(self._lease, version, sent, self._clock.now())
            if isinstance(outcome, Lease):
                self._lease = outcome
        if isinstance(outcome, Lost):
            self._end(outcome.reason)

    def _post(self, metadata: Mapping[str, Any]) -> Any | None:
        """Fill the empty cell with a vacant record, and return its version, which our record replaces next.

        Return None if somebody else filled the cell first.
        """
        posted = self._cell.post_vacancy(self.fence, ttl=self.policy.ttl, note=metadata, before=self._record)
        return posted[1] if posted else None

    def _report(self, begun: float) -> None:
        if self._on_event and self.valid:
            took, until = self._clock.now() - begun, self._lease.deadline
            emit_event(self._on_event, Event(EventKind.RENEWED, self.name, self.fence, seconds=took, until=until))

    def _report_failure(self, exc: ElectionError) -> None:
        emit_event(self._on_event, Event(EventKind.RENEWAL_FAILED, self.name, self.fence, reason=str(exc)))

    def _end(self, reason: str) -> None:
        self._ended = self._ended or self._asked or reason
        self.lost.wake()

    def __enter__(self) -> "LeaseTerm":
        return self

    def __exit__(self, *exc: object) -> None:
        if exc[:1] != (GeneratorExit,):
            self.resign()
        elif not sys.is_finalizing():
            # This block is in a generator that the garbage collector closes, maybe in the middle of a renewal. Then
            # this thread may hold the lock of the store's connection, and would wait for itself. So another thread asks
            # the store. While the interpreter ends, a thread that is gone may hold that lock for ever. So we ask
            # nothing then, and the lease runs out.
            handover = threading.Thread(target=self.resign, name="election-handover")
            with contextlib.suppress(RuntimeError):  # no new thread can start: then the lease runs out, too
                handover.start()
                handover.join(MOMENT)

    def __repr__(self) -> str:
        state = f"{self.remaining():.3f} s left" if self.valid else self.reason
        return f"<Term {self.name!r} fence={self.fence} {state}>"


class Renewal(NamedTuple):
    """A renewal that is under way: the lease to prolong, when the renewal began, and its swap."""

    term: LeaseTerm
    lease: Lease
    sent: float
    swap: Swap


if TYPE_CHECKING:
    from election.clock import wall_ms as wall_ms

    Term = LeaseTerm
else:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
