"""The dashboard's data sources: groups, services and job queues.

Each source polls about once a second in its own thread, however many browsers are connected, so an unresponsive source
does not delay the others.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from discovery import Registry
from discovery.errors import MulticastUnavailable
from election import ElectionError, Register
from election.clock import SystemClock
from election.retries import LogThrottle
from election.stores.descriptions import store_kind
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.timeline import History
from politics.ops.dashboard.write_errors import WriteErrors
from politics.ops.overview.incidents import MIN_INCIDENT_SECONDS, IncidentLog
from politics.ops.overview.polling.groups import GroupPoller
from politics.ops.overview.services import describe_service
from politics.ops.overview.summaries import store_errors
from politics.peers.directory import MULTICAST_RETRY_SECONDS, listening
from politics.peers.peer import Peer
from politics.runtime.loggers import guarded_logger
from politics.settings import interfaces

if TYPE_CHECKING:
    from politics.jobs.admin import JobAdmin, QueueStats

log = guarded_logger("politics")

POLL_SECONDS = 1.0
MIN_POLL_SECONDS = 0.2
"""The lower limit when leases are short."""
MAX_POLL_SECONDS = 30.0
"""The upper limit when the job database is slow."""
MAX_DEAD_LETTERS = 20
_MAX_ERROR_LENGTH = 200
_POLLS_PER_LEASE = 4
"""`History` needs this many to tell a handover from a failover."""
_JOB_BACKOFF_FACTOR = 20
"""Counting millions of jobs is expensive, so the next poll waits this many times as long as the last one took."""
_WHOLE_DATABASE = ""
"""Takes the place of a queue's name in an incident that concerns the database itself."""

now = SystemClock().now

Poller = Callable[[], float]
"""Polls a source once and returns the seconds until the next poll."""


@contextlib.contextmanager
def polling(*pollers: Poller) -> Iterator[None]:
    """Run each poller repeatedly in its own thread for the duration of the block."""
    stop = threading.Event()
    for poll in pollers:
        threading.Thread(target=_repeat, args=(poll, stop), name="politics-dashboard", daemon=True).start()
    try:
        yield
    finally:
        stop.set()  # no join: a thread may be blocked on an unresponsive store


def _repeat(poll: Poller, stop: threading.Event) -> None:
    pause = 0.0
    failure = LogThrottle(log, SystemClock())
    while not stop.wait(pause):
        try:
            pause = poll()
        except Exception as exc:  # the page reports stale data
            if not stop.is_set() and failure.due(repr(exc)):
                log.exception("dashboard: polling failed")
            pause = POLL_SECONDS


class _Members:
    """A callable that returns the peers discovered over mDNS or through the store. It retries if both fail."""

    def __init__(self, stack: contextlib.ExitStack, register: Register) -> None:
        self.error = ""
        self._discover: Callable[[], list[Peer]] | None = None  # None until listening has started
        self._attempted_at = -MULTICAST_RETRY_SECONDS
        self._stack = stack
        self._register = register

    def __call__(self) -> list[Peer]:
        if self._discover is None and now() - self._attempted_at >= MULTICAST_RETRY_SECONDS:
            self._attempted_at = now()
            try:
                self._discover = self._stack.enter_context(listening(self._register))
                self.error = ""
            except MulticastUnavailable as exc:
                self.error = f"Members cannot be discovered: {exc}"
        return [] if self._discover is None else self._discover()


def group_poller(
    parts: PageParts,
    stack: contextlib.ExitStack,
    register: Register,
    where: str,
    names: list[str],
    reopen: Callable[[], Register],
) -> Poller:
    """Return the poller for groups.

    Args:
        parts: Receives the results.
        stack: Closes the resources that the poller opens.
        register: The store.
        where: The store's address, without a password.
        names: The groups to show; empty for all known groups.
        reopen: Opens the same store once more.

    Raises:
        BadPolicy: A group name is invalid.
    """
    members = _Members(stack, register)
    history = History()
    poller = GroupPoller(register, where, names, members)
    write_errors = WriteErrors(reopen)
    is_memcached = store_kind(register) in ("memcached", "quorum")

    def interval() -> float:
        return max(MIN_POLL_SECONDS, min(POLL_SECONDS, history.shortest / _POLLS_PER_LEASE))

    def poll() -> float:
        rows = poller.for_screen(poller.poll(listing_seconds=interval()))
        if is_memcached:
            rows = write_errors.add_to(rows)
        history.update(rows, poller.now)
        # An outage also makes the listing of groups fail. The page shows it as an incident, so a hint would repeat it.
        listing_error = "" if store_errors(rows) else poller.omissions.error
        hints = [hint for hint in (members.error, poller.omissions.hint, listing_error) if hint]
        parts.publish("store", {**history.to_json(poller.now), "where": where, "hints": hints}, time.time())
        return interval()

    return poll


def service_poller(parts: PageParts, stack: contextlib.ExitStack, register: Register) -> Poller:
    """Return the poller for services that are announced over mDNS or in the store.

    If `$POLITICS_SECRET` is set, only services signed with it are shown.
    """
    secret = os.environ.get("POLITICS_SECRET", "")
    over_mdns = Registry(store=None, secret=secret, interfaces=interfaces())
    in_store = Registry(store=register, secret=secret, interfaces=interfaces())
    registries = [over_mdns, in_store]
    for registry in registries:
        stack.callback(registry.close)

    def poll() -> float:
        found = list[dict[str, Any]]()
        hints = list[str]()
        for registry in registries:
            try:
                found += map(describe_service, registry.providers(loans=True))
            except MulticastUnavailable as exc:
                hints.append(f"Services cannot be discovered: {exc}")
        if found:  # one registry works, so the other's error is not worth showing
            hints = []
        parts.publish("network", {"services": found, "hints": hints}, time.time())
        return POLL_SECONDS

    return poll


def job_poller(parts: PageParts, admin: JobAdmin) -> Poller:
    """Return the poller for the job queues in a database."""
    from politics.jobs.tables import JobState
    from politics.jobs.validation import error_summary  # imported late: SQLAlchemy is optional

    incidents = IncidentLog({"database": MIN_INCIDENT_SECONDS, "dead": 0.0, "paused": 0.0}, minor=("paused",))
    # The results of the last successful poll. They stay on the page while the database is unreachable.
    queues = list[dict[str, Any]]()
    letters = list[dict[str, Any]]()

    def poll() -> float:
        nonlocal queues, letters
        started = now()
        wall = time.time()
        try:
            found = admin.stats()
            has_dead = any(entry.dead for entry in found)
            dead = admin.list(None, [JobState.DEAD], MAX_DEAD_LETTERS, latest=True) if has_dead else []
        except ElectionError as exc:
            since = None  # it is unknown when the outage began
            incidents.update(_WHOLE_DATABASE, {"database": (since, f"The job queues cannot be read: {exc}")}, wall)
        else:
            incidents.update(_WHOLE_DATABASE, {}, wall)  # resolves an outage
            for emptied in incidents.ongoing.keys() - {entry.queue for entry in found}:  # an empty queue is not listed
                incidents.update(emptied, {}, wall)
            for entry in found:
                incidents.update(entry.queue, dict(_queue_problems(entry)), wall)
            queues = [_queue_json(entry, wall) for entry in found]
            letters = [
                {
                    "job": entry.id,
                    "queue": entry.queue,
                    "ended": entry.ended_at,
                    "error": error_summary(entry.error or "")[:_MAX_ERROR_LENGTH],
                }
                for entry in dead
            ]
        parts.publish("jobs", {"queues": queues, "letters": letters, **incidents.to_json(wall)}, time.time())
        backoff = _JOB_BACKOFF_FACTOR * (now() - started)
        return min(MAX_POLL_SECONDS, max(POLL_SECONDS, backoff))

    return poll


def _queue_json(queue: QueueStats, wall: float) -> dict[str, Any]:
    # Publish the oldest job's enqueue time, not its age, so that the part does not change on every poll.
    oldest = None if queue.oldest is None else round(wall - queue.oldest)
    return {**queue._asdict(), "oldest": oldest}


def _queue_problems(queue: QueueStats) -> Iterator[tuple[str, tuple[None, str]]]:
    """Yield a queue's problems as (kind, (start time, description)). The start times are unknown, so they are None."""
    if queue.dead:
        noun = "jobs" if queue.dead > 1 else "job"
        yield "dead", (None, f"{queue.dead} {noun} failed permanently.")
    if queue.paused:
        yield "paused", (None, "Paused: no jobs are started.")
