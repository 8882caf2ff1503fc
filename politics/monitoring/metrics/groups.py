"""`Metrics`: the metrics of one group. Its events give the activity, and the worker's report gives the state."""

import math
import threading
import time
from collections.abc import Callable, Iterator

from prometheus_client import CollectorRegistry
from prometheus_client.core import Metric

from election import Event
from election.clock import SystemClock
from election.events import EventKind
from politics.health.local import Report
from politics.health.verdict import Reason, worst_level
from politics.monitoring.metrics.families import (
    DURATION_BUCKETS_SECONDS,
    LATENCY_BUCKETS_SECONDS,
    Histogram,
    Sample,
    as_families,
)

SLOT_RESULTS = {EventKind.SLOT_DONE: "done", EventKind.SLOT_FAILED: "failed", EventKind.SLOT_INTERRUPTED: "interrupted"}
BUCKET_RESULTS = {
    EventKind.BUCKET_DONE: "done",
    EventKind.BUCKET_FAILED: "failed",
    EventKind.BUCKET_INTERRUPTED: "interrupted",
}
STORE_RESPONDED = {
    EventKind.ELECTED: True,
    EventKind.RENEWED: True,
    EventKind.LED: True,
    EventKind.LEADERLESS: True,
    EventKind.STORE_ANSWERS: True,
    EventKind.RENEWAL_FAILED: False,
}
"""The events that show whether the last request to the store succeeded."""
NO_KNOWN_LEADER = frozenset({EventKind.ENDED, EventKind.LEADERLESS, EventKind.STORE_SILENT})


class MetricFamilies:
    """Collects the `Metrics` of several groups for one `registry`."""

    def __init__(self) -> None:
        self.groups: dict[str, Metrics] = {}
        self.registry = CollectorRegistry(auto_describe=True)
        self.registry.register(self)

    def collect(self) -> list[Metric]:
        """Return the current metrics of all groups."""
        groups = tuple(self.groups.values())  # another thread may add one
        return as_families(sample for metrics in groups for sample in (*metrics.gauges(), *metrics.counters()))


class Metrics:
    """The metrics of one group, computed from its events. Thread-safe.

    Pass every event to `see`, for example with `on_event=metrics.see`.

    Args:
        group: the value of the `group` label.
        families: shared by all groups that are served on one port. By default the group gets its own.
        now: the monotonic clock, in seconds (for tests).
        wall: the wall clock, as Unix time (for tests).
        report: returns the worker's verdict and the deadline of its term. Without it there are no health gauges, which
            most alerts need, and the deadline comes from the events. That is too early for a leader that writes often,
            because every write extends the lease but only a renewal has an event.
    """

    def __init__(
        self,
        group: str,
        families: MetricFamilies | None = None,
        now: Callable[[], float] | None = None,
        wall: Callable[[], float] = time.time,
        *,
        report: Callable[[], Report | None] = lambda: None,
    ) -> None:
        self.group = group
        self.store_identity = ""
        """The identity of the server that holds the lease, or empty while it is unknown."""
        self._now = now or SystemClock().now
        self._wall = wall
        self._report = report
        self._lock = threading.Lock()  # guards the counts
        self._last_event_until = 0.0  # the end of our lease according to the events, or 0 if we have none
        self._leaderless_since: float | None = self._now()  # None while a leader is known
        self._slot_started_at: float | None = None
        self._overdue = False
        self._store_down = False
        """Whether an outage is in progress: from `STORE_SILENT` until `STORE_ANSWERS`."""
        self._store_responded = False
        """Whether the last request succeeded, according to `STORE_RESPONDED`."""
        self._unrenewed_until = math.inf
        """The end of our lease when a renewal last failed. Infinite until one fails."""
        self._fence = self._terms = self._takeovers = self._renewals_failed = 0
        self._last_done = 0.0
        self._slots = dict.fromkeys((*SLOT_RESULTS.values(), "skipped"), 0)
        self._buckets = dict.fromkeys(BUCKET_RESULTS.values(), 0)
        self._latency = Histogram(LATENCY_BUCKETS_SECONDS)
        self._durations = {result: Histogram(DURATION_BUCKETS_SECONDS) for result in SLOT_RESULTS.values()}
        all_groups = families or MetricFamilies()
        all_groups.groups[group] = self
        self.registry = all_groups.registry

    @property
    def leads(self) -> bool:
        """Whether this process holds a valid lease."""
        return self._lease_until(self._report()) > self._now()

    @property
    def store_reachable(self) -> bool:
        """Whether the store has responded, and has not failed since."""
        # An outage overrides a successful request, because reads may succeed while writes still fail.
        if self._store_down:
            return False
        if self._store_responded:
            return True
        # Either nothing has responded yet, or a renewal has failed. If our lease has been extended since that failure,
        # then another write has succeeded. Such writes have no event, and a leader that makes many never renews again.
        return self._lease_until(self._report()) > self._unrenewed_until

    @property
    def stuck(self) -> bool:
        """Whether the job is still running although its term has ended, according to the verdict."""
        report = self._report()
        return report is not None and any(problem.reason is Reason.STUCK for problem in report.problems)

    # Reading the values.

    def gauges(self) -> Iterator[Sample]:
        """Yield the current samples of the gauges."""
        group = {"group": self.group}
        report = self._report()
        lease_until = self._lease_until(report)
        remaining = max(0.0, lease_until - self._now())
        if report:
            yield Sample("politics_group_info", {**group, "member_of": report.member_of}, 1)
            yield Sample("politics_status", group, worst_level(report.problems).value)
            yield Sample("politics_consecutive_failures", group, report.status.failures.count)
            yield Sample("politics_last_success_timestamp_seconds", group, report.status.succeeded)
            if progress := report.status.progress:
                yield Sample("politics_run_items", group, progress.total)
                yield Sample("politics_run_items_done", group, progress.done)
            for problem in report.problems:
                yield Sample("politics_problem", {**group, "reason": problem.reason.value}, 1)
        if self.store_identity and self.store_reachable:  # a store may come back with another identity
            yield Sample("politics_store_info", {**group, "store": self.store_identity}, 1)
        yield Sample("politics_is_leader", group, int(remaining > 0))
        yield Sample("politics_lease_remaining_seconds", group, remaining)
        yield Sample("politics_leaderless_seconds", group, self._leaderless(lease_until))
        yield Sample("politics_fence", group, self._fence)
        yield Sample("politics_slot_running_seconds", group, self._running())
        yield Sample("politics_slot_overdue", group, int(self._overdue))
        yield Sample("politics_last_slot_done_timestamp_seconds", group, self._last_done)

    def counters(self) -> list[Sample]:
        """Return the current samples of the counters and histograms."""
        with self._lock:
            return [*self._counts({"group": self.group})]

    def _counts(self, group: dict[str, str]) -> Iterator[Sample]:
        yield Sample("politics_terms_total", group, self._terms)
        yield Sample("politics_takeovers_total", group, self._takeovers)
        yield Sample("politics_renewals_failed_total", group, self._renewals_failed)
        yield from self._latency.samples("politics_renewal_seconds", group)
        for result, count in self._slots.items():
            yield Sample("politics_slots_total", {**group, "result": result}, count)
        for result, durations in self._durations.items():
            yield from durations.samples("politics_slot_seconds", {**group, "result": result})
        for result, count in self._buckets.items():
            yield Sample("politics_buckets_total", {**group, "result": result}, count)

    def _lease_until(self, report: Report | None) -> float:
        """Return when this process's term ends or has ended, or 0 if it has none."""
        if report is None or report.lease_until is None:
            return self._last_event_until
        return report.lease_until

    def _leaderless(self, lease_until: float) -> float:
        """Return for how many seconds no leader has been known, given the result of `_lease_until`."""
        has_own_term = bool(lease_until)
        if has_own_term:  # our lease may have expired, although no event has reported it yet
            return max(0.0, self._now() - lease_until)
        since = self._leaderless_since
        return 0.0 if since is None else self._now() - since

    def _running(self) -> float:
        started_at = self._slot_started_at  # another thread may change it
        return 0.0 if started_at is None else self._now() - started_at

    # Updating them.

    def see(self, event: Event) -> None:
        """Update the metrics from one event."""
        # `_see_lease` ignores `lease_until` except for the events below, so it is read only for them. That happens
        # outside the lock, because `report` calls into the worker.
        lease_until = 0.0
        if event.kind in NO_KNOWN_LEADER or event.kind is EventKind.RENEWAL_FAILED:
            lease_until = self._lease_until(self._report())
        with self._lock:
            self._see_store(event)
            self._see_lease(event, lease_until)
            self._see_work(event)
            self._count_result(event)

    def _see_entry(self, event: Event) -> None:
        """Count the result of an entry of `Scheduler.each`, as the job of its source. Entries have no series."""
        with self._lock:
            self._count_result(event)

    def _see_store(self, event: Event) -> None:
        if event.kind in (EventKind.STORE_SILENT, EventKind.STORE_ANSWERS):
            self._store_down = event.kind is EventKind.STORE_SILENT
        self._store_responded = STORE_RESPONDED.get(event.kind, self._store_responded)

    def _see_lease(self, event: Event, lease_until: float) -> None:
        match event.kind:
            case EventKind.ELECTED:
                self._set_leader(until=event.until or 0.0)
                self._terms += 1
                if event.takeover:
                    self._takeovers += 1
            case EventKind.RENEWED:
                self._set_leader(until=event.until or 0.0)
                self._latency.observe(event.seconds or 0.0)
            case EventKind.RENEWAL_FAILED:
                self._renewals_failed += 1
                self._unrenewed_until = lease_until
            case EventKind.LED:
                self._set_leader(until=0.0)
            case kind if kind in NO_KNOWN_LEADER:
                # Backdate the start if the group was already leaderless: our lease may have expired before this event,
                # or an earlier event may have reported the same.
                self._leaderless_since = self._now() - self._leaderless(lease_until)
                self._last_event_until = 0.0
        if event.fence is not None and event.bucket is None:  # buckets have separate fencing tokens
            self._fence = event.fence

    def _set_leader(self, *, until: float) -> None:
        """Note that the group has a leader. `until` is the end of our own lease, or 0 if another process leads."""
        self._last_event_until = until
        self._leaderless_since = None

    def _see_work(self, event: Event) -> None:
        match event.kind:
            case EventKind.SLOT_STARTED:
                self._slot_started_at = self._now()
            case EventKind.SLOT_OVERDUE:
                self._overdue = True
            case kind if kind in SLOT_RESULTS:
                self._slot_started_at = None
                self._overdue = False
                self._durations[SLOT_RESULTS[kind]].observe(event.seconds or 0.0)
                if kind is EventKind.SLOT_DONE:
                    self._last_done = self._wall()
            case kind if kind in BUCKET_RESULTS:
                self._buckets[BUCKET_RESULTS[kind]] += 1

    def _count_result(self, event: Event) -> None:
        if event.kind in SLOT_RESULTS:
            self._slots[SLOT_RESULTS[event.kind]] += 1
        elif event.kind is EventKind.SLOTS_SKIPPED:
            self._slots["skipped"] += 1 if event.count is None else event.count
