"""The threads of a running `StaticQueueWorker`.

The campaign thread runs for election and, as leader, assigns buckets. The work thread processes the buckets assigned to
this process. The session thread keeps the session with the leader alive.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable
from typing import Any, Protocol

from discovery.addresses import store_hosts
from election import Event, LeasePolicy
from election.clock import Clock
from election.events import EventKind, emit_event
from election.retries import LogThrottle
from politics.runtime.run import EXIT_TIMED_OUT
from politics.runtime.time_limits import TIME_LIMIT_EXCEEDED, WorkDeadline
from politics.sharing.agenda import ItemAgenda
from politics.sharing.assignment_table import AssignmentTable, ItemOutcome, Return, first_fence
from politics.sharing.connections import LocalConnection, Network
from politics.sharing.consumer import Connection, Consumer, CoordinatorLost, Notice
from politics.sharing.coordinator import Coordinator, Endpoint
from politics.sharing.item_term import ItemTerm, session_distrusted
from politics.worker.agenda import Agenda, Assignment, format_instant
from politics.worker.campaign import TokenRun, Worker, log
from politics.worker.cron.schedule import to_datetime
from politics.worker.executor import Work, WorkExecutor, write_metadata
from politics.worker.slots import failure_backoff, should_yield
from politics.worker.term import Term

OF_BUCKETS = {
    EventKind.SLOT_STARTED: EventKind.BUCKET_STARTED,
    EventKind.SLOT_DONE: EventKind.BUCKET_DONE,
    EventKind.SLOT_FAILED: EventKind.BUCKET_FAILED,
    EventKind.SLOT_INTERRUPTED: EventKind.BUCKET_INTERRUPTED,
}
MOST_TOLD = 10


class Sharer(Worker, Protocol):
    """The settings that a run reads from its `StaticQueueWorker`."""

    buckets: int
    leader_works: bool
    on_failover: str
    schedule: str | None


class SharedRun(TokenRun):
    """A `TokenRun` whose leader distributes buckets to all workers.

    Args:
        worker: the owner of this run.
        work: called with the term of each bucket.
        agenda: decides which iteration or tick is due.
        remembers: `Register.remembers` of the lease's store.
        store: the store's URL.
    """

    network: Callable[[Endpoint, Clock, LeasePolicy], Network] = Network
    """Creates the networking. Tests substitute an in-memory version."""

    def __init__(
        self,
        worker: Sharer,
        work: Work,
        agenda: Agenda,
        *,
        remembers: Callable[[float], bool],
        store: str,
        **means: Any,
    ) -> None:
        policy, self._endpoint = worker.policy, Endpoint()
        self._network = self.network(self._endpoint, means["clock"], policy)
        self._network.toward = store_hosts(store)
        self._consumer = Consumer(worker.group, self._connect, policy, means["clock"], means["rng"])
        self._items = ItemAgenda(
            agenda,
            worker.buckets,
            lambda: self._network.address,
            # A previous leader may lead for one lease after its last write, and its consumers for one more session.
            remembers=lambda: remembers(policy.distrusted(policy.ttl) + session_distrusted(policy)),
            heard=self._hear,
        )
        self._buckets, self._others = worker.buckets, LogThrottle(log, means["clock"])
        self._fence = 0
        limit = means.pop("limit")  # applies to each bucket, not to the round
        super().__init__(worker, self._coordinate, self._items, **means)
        self._sharer = worker
        retry = worker.on_error == "retry"
        self._performer = WorkExecutor(
            worker.group,
            work,
            self._clock,
            retry=retry,
            on_event=lambda event: worker.on_event(event),
            kinds=OF_BUCKETS,
        )
        self._performer.deadline_for = functools.partial(self._watch_bucket, limit=limit)
        name = f"politics-{worker.group}-buckets"
        self._work_thread = self._add_thread(self._work, name)
        self._add_thread(self._consumer.keep, f"{name}-session")

    def ask_to_stop(self, reason: str) -> None:
        """Set `lost` on the current bucket, and end the run once its outcome is reported."""
        self._consumer.ask_to_stop(reason)
        super().ask_to_stop(reason)

    def give_up(self) -> bool:
        """Abandon the current bucket and the lease while the job still runs. Return False if neither is held."""
        working = self._has_running_work()
        self._consumer.close()
        return super().give_up() or working

    # Campaign thread.

    def _hear(self, notice: Notice) -> None:
        """Follow the leader, unless its bucket count differs and the same numbers would mean different work."""
        if notice.items not in (None, self._buckets):
            if notice.address and self._others.due(str(notice.items)):
                log.error(
                    "%s: the leader has buckets=%r but this worker has %d, so it gets no buckets; "
                    "use the same number on all workers", self.group, notice.items, self._buckets,
                )  # fmt: skip
            notice = notice._replace(address="")
        self._consumer.hear(notice)

    def _has_running_work(self) -> bool:
        return self._work_thread in self._threads

    def _end(self) -> None:
        self._consumer.close()
        self._network.close()
        super()._end()

    def _coordinate(self, term: Term) -> None:
        """The leader's job: assign the buckets of one round until all are done."""
        lead, note, worker = self.lead, self._items.note, self._sharer
        assert lead
        assert note
        table = AssignmentTable(
            note.start,
            size=worker.buckets,
            fence=max(self._fence, first_fence(lead.fence)),
            timeout=session_distrusted(worker.policy),
            now=self._clock.now(),
            again=worker.on_failover == "rerun",
        )
        if table.in_doubt:
            remaining = table.due(self._clock.now()) - self._clock.now()
            cause = " (the store is new, lost the record, or had another bucket count)" if note.lost else ""
            message = "%s: a previous leader may have assigned %d buckets%s; reassigning unclaimed ones in %.0f s"
            level = logging.WARNING if note.lost else logging.INFO
            log.log(level, message, self.group, table.in_doubt, cause, remaining)
        coordinator = Coordinator(
            lead,
            table,
            term.iteration,
            self._consumer.id,
            works=worker.leader_works,
            record=lambda: write_metadata(lead, note, term.label, self._clock, self._rng),
            clock=self._clock,
            returned=lambda returns: self._report(returns, term),
        )
        note.progress = coordinator.progress
        self._endpoint.coordinator = coordinator
        self._consumer.hear(Notice(self._network.address, lead.fence, term.iteration))
        unsubscribe = lead.lost.subscribe(self._consumer.wake)
        try:
            coordinator.run()
        finally:
            unsubscribe()
            self._endpoint.coordinator, self._fence = None, table.fence
        if not table.over:
            term.check()

    def _watch(self, term: Term, *, limit: float | None) -> WorkDeadline:
        """Watch a round. This thread only waits, so an overrun warning lists who holds which buckets."""

        def warn(seconds: float, _: str) -> None:
            hands = self._endpoint.coordinator.look()["hands"] if self._endpoint.coordinator else {}
            working = [f"{who} has bucket {', '.join(map(str, numbers))}" for who, numbers in hands.items() if numbers]
            self._executor.warn(term, seconds, "".join(f". {each}" for each in working[:MOST_TOLD]))

        due = self._agenda.until_due()
        return WorkDeadline(self._watchdog, term._lease, due=due, limit=limit, grace=self.grace, warn=warn)

    def _report(self, returns: list[Return], term: Term) -> None:
        """Log returned buckets, with one line and one event per reason."""
        reasons: dict[tuple[str, bool], list[int]] = {}
        for number, why, again in returns:
            reasons.setdefault((why, again), []).append(number)
        for (why, again), buckets in reasons.items():
            about = {**term.event_fields, "bucket": buckets[0], "count": len(buckets), "reason": why}
            event = Event(EventKind.BUCKETS_RETURNED, self.group, term.fence, **about)
            which = f"bucket {buckets[0]}" if len(buckets) == 1 else f"{len(buckets)} buckets starting at {buckets[0]}"
            told = (self.group, which, term.label, "reassigned" if again else "abandoned", why)
            log.warning("%s: %s of %s %s: %s", *told, extra=emit_event(self._sharer.on_event, event))

    # Work thread, except for `_connect`, which runs on the session thread.

    def _work(self) -> None:
        try:
            while item := self._consumer.take():
                done, failed = self._performer.perform(self._term(item))
                if not item.outcome:  # already set if the job was abandoned at its time limit
                    failed |= self._performer.will_retry  # losing another lease also retries after a backoff
                    self._consumer.end(
                        item, ItemOutcome.DONE if done else ItemOutcome.FAILED if failed else ItemOutcome.INTERRUPTED
                    )
                if self._performer.exit and not self.failure:
                    self._fail(self._performer.exit)
                # Without a backoff, a worker that fails instantly would get most of the buckets.
                if should_yield(self._performer.failures, rivals=self._has_peers()):
                    poll = self._sharer.policy.poll
                    self._clock.wait(self._stop, failure_backoff(self._performer.failures, poll=poll, longest=4 * poll))
        except BaseException:  # for example, sys.exit()
            self._consumer.close()  # lets another worker take the bucket
            raise

    def _watch_bucket(self, term: Term, *, limit: float | None) -> WorkDeadline:
        give_up = functools.partial(self._outlast_bucket, term)
        return WorkDeadline(self._watchdog, term._lease, limit=limit, grace=self.grace, give_up=give_up)

    def _outlast_bucket(self, term: Term, seconds: float, where: str) -> None:
        """Report a hung bucket as failed, and exit: the work thread is stuck and cannot take another."""
        assert isinstance(term._lease, ItemTerm)
        self._kill_children(term._lease)
        done = self._performer.give_up(term, seconds, where)
        self._consumer.end(term._lease, ItemOutcome.DONE if done else ItemOutcome.FAILED)
        self._consumer.ask_to_stop(TIME_LIMIT_EXCEEDED)
        self._consumer.take()  # sends the report
        self._fail(SystemExit(EXIT_TIMED_OUT))

    def _term(self, item: ItemTerm) -> Term:
        """Build the `Term` that the job receives for a bucket."""
        bucket, number = item.assignment.number, item.round
        tick = to_datetime(number) if self._sharer.schedule else None
        slot = {"tick": format_instant(number)} if tick else {"slot": number}
        label = f"bucket {bucket} of {' '.join(map(str, next(iter(slot.items()))))}"
        about = {**slot, "bucket": bucket}
        takeover = item.assignment.takeover
        return Term(item, Assignment(number, label, about, {}, False, True, takeover, tick, (), item))

    def _connect(self, notice: Notice) -> Connection:
        if notice.address.rpartition("/")[2] != self._network.address.rpartition("/")[2]:  # ours may have moved
            return self._network.connect(notice.address)
        if self._endpoint.coordinator is None:
            raise CoordinatorLost("This process is no longer the leader")
        return LocalConnection(self._endpoint.coordinator)
