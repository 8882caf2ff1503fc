"""Metrics of workers for Prometheus, and health checks over HTTP. Needs the extra `metrics`."""

import contextlib
import errno
import logging
import os
import socket
import socketserver
import threading
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, overload
from urllib.parse import unquote

try:
    from prometheus_client import REGISTRY, CollectorRegistry, Counter, Gauge, Histogram, generate_latest
    from prometheus_client.exposition import CONTENT_TYPE_LATEST
except ModuleNotFoundError as exc:
    raise ModuleNotFoundError("metrics need a library: pip install prometheus-client", name=exc.name) from exc

from election import Event
from election.clock import SystemClock
from election.events import EventKind

log = logging.getLogger("politics")

SLOT_RESULTS = {EventKind.SLOT_DONE: "done", EventKind.SLOT_FAILED: "failed", EventKind.SLOT_INTERRUPTED: "interrupted"}
BUCKET_RESULTS = {
    EventKind.BUCKET_DONE: "done",
    EventKind.BUCKET_FAILED: "failed",
    EventKind.BUCKET_INTERRUPTED: "interrupted",
}
LATENCIES = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
DURATIONS = (0.01, 0.1, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14400.0)

MAX_CONNECTIONS = 16
"""How many connections there are at most. A new one ends the oldest, so silent clients keep nobody out."""
TIMEOUT = 5.0
"""Seconds after which a silent connection ends."""


class MetricFamilies:
    """The metrics of all groups in a process, each with the label `group`. They are in `registry`."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()

        def of(kind: Any, name: str, text: str, *labels: str, **more: Any) -> Any:
            return kind(f"politics_{name}", text, ["group", *labels], registry=registry, **more)

        self.is_leader = of(Gauge, "is_leader", "1 while this process can prove that it leads")
        self.remaining = of(Gauge, "lease_remaining_seconds", "Proven leadership that is left")
        self.leaderless = of(Gauge, "leaderless_seconds", "How long this process has not known of any leader")
        self.fence = of(Gauge, "fence", "The largest fence that this process has seen")
        self.terms = of(Counter, "terms", "Elections that this process won")
        self.takeovers = of(Counter, "takeovers", "Those that it won from a leader that fell silent")
        self.failures = of(Counter, "renewals_failed", "Renewals that the store did not answer")
        self.latency = of(Histogram, "renewal_seconds", "Duration of renewals", buckets=LATENCIES)
        self.slots = of(Counter, "slots", "Slots by result", "result")
        self.length = of(
            Histogram, "slot_seconds", "Duration of the work of slots, by result", "result", buckets=DURATIONS
        )
        self.running = of(Gauge, "slot_running_seconds", "How long the work of the present slot has been running")
        self.overdue = of(Gauge, "slot_overdue", "1 while the work still runs although the next slot has come due")
        self.buckets = of(Counter, "buckets", "Buckets that this process has worked on, by result", "result")
        self.last_done = of(
            Gauge, "last_slot_done_timestamp_seconds", "When this process last finished a slot; 0 if it has not yet"
        )


class Metrics:
    """The metrics of one group. Pass each event to `see`, for example from `on_event`. Any thread may use this.

    Args:
        group: the label of each metric.
        families: the same for all groups that you serve on one port; None: new ones for this group alone.
        now: the clock, in seconds; for tests.
        wall: the time of day, in seconds since 1970; for tests.
    """

    def __init__(
        self,
        group: str,
        families: MetricFamilies | Callable[[], float] | None = None,
        now: Callable[[], float] | None = None,
        wall: Callable[[], float] = time.time,
    ) -> None:
        if callable(families):
            warnings.warn("Metrics(group, now) is now Metrics(group, now=now)", DeprecationWarning, stacklevel=2)
            families, now = None, families
        self.group = group
        self._now, self._wall = now or SystemClock().now, wall
        self._until = 0.0
        self._leaderless_since: float | None = self._now()
        self._begun: float | None = None
        all_groups = families or MetricFamilies()
        self.registry = all_groups.registry
        all_groups.is_leader.labels(group).set_function(lambda: float(self.leads))
        all_groups.remaining.labels(group).set_function(self._remaining)
        all_groups.leaderless.labels(group).set_function(self._leaderless)
        all_groups.running.labels(group).set_function(self._running)
        self._fence, self._last_done = all_groups.fence.labels(group), all_groups.last_done.labels(group)
        self._terms, self._takeovers = all_groups.terms.labels(group), all_groups.takeovers.labels(group)
        self._overdue = all_groups.overdue.labels(group)
        self._failures, self._latency = all_groups.failures.labels(group), all_groups.latency.labels(group)
        results = SLOT_RESULTS.values()
        self._slots = {result: all_groups.slots.labels(group, result) for result in (*results, "skipped")}
        self._buckets = {result: all_groups.buckets.labels(group, result) for result in results}
        self._lengths = {result: all_groups.length.labels(group, result) for result in results}

    @property
    def leads(self) -> bool:
        """Whether the last event proves that this process leads now."""
        return self._now() < self._until

    def _remaining(self) -> float:
        return max(0.0, self._until - self._now())

    def _leaderless(self) -> float:
        since = self._leaderless_since
        if since is None and self._until and not self.leads:
            since = self._until  # our own term has run out, and there was no event yet
        return 0.0 if since is None else self._now() - since

    def _running(self) -> float:
        begun = self._begun  # another thread may change it
        return 0.0 if begun is None else self._now() - begun

    def see(self, event: Event) -> None:
        """Update the metrics from one event."""
        match event.kind:
            case EventKind.ELECTED | EventKind.RENEWED:
                self._until, self._leaderless_since = event.until or 0.0, None
                if event.kind is EventKind.ELECTED:
                    self._terms.inc()
                    self._takeovers.inc(bool(event.takeover))
                else:
                    self._latency.observe(event.seconds or 0.0)
            case EventKind.RENEWAL_FAILED:
                self._failures.inc()
            case EventKind.LED:
                self._until, self._leaderless_since = 0.0, None
            case EventKind.ENDED | EventKind.LEADERLESS | EventKind.STORE_SILENT:
                self._leaderless_since = self._now() - self._leaderless()
                self._until = 0.0
            case EventKind.SLOT_STARTED:
                self._begun = self._now()
            case EventKind.SLOT_OVERDUE:
                self._overdue.set(1)
            case EventKind.SLOTS_SKIPPED:
                self._slots["skipped"].inc(1 if event.count is None else event.count)
            case kind if kind in SLOT_RESULTS:
                self._begun = None
                self._overdue.set(0)
                self._slots[SLOT_RESULTS[kind]].inc()
                self._lengths[SLOT_RESULTS[kind]].observe(event.seconds or 0.0)
                if kind is EventKind.SLOT_DONE:
                    self._last_done.set(self._wall())
            case kind if kind in BUCKET_RESULTS:
                self._buckets[BUCKET_RESULTS[kind]].inc()
        if event.fence is not None and event.bucket is None:  # each assignment of a bucket has a fence of its own
            self._fence.set(event.fence)


class JobMetrics:
    """The metrics of a worker that does jobs. Any thread may use this."""

    group, leads = "jobs", False
    """`serve` needs these. Such a worker never leads."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        names = ["task", "result"]
        self._jobs = Counter("politics_jobs", "Jobs that ended here, by result", names, registry=self.registry)
        self._length = Histogram(
            "politics_job_seconds", "Duration of jobs, by result", names, registry=self.registry, buckets=DURATIONS
        )

    def see(self, task: str, done: bool, seconds: float) -> None:
        """Count a job that has ended after so many seconds. `done` is false if it has failed."""
        labels = task, "done" if done else "failed"
        self._jobs.labels(*labels).inc()
        self._length.labels(*labels).observe(seconds)


class MetricsServer(socketserver.ThreadingMixIn, HTTPServer):
    """An HTTP server with a bounded number of connections, and so of threads and descriptors.

    If there is one too many, the oldest ends. A silent one ends after `TIMEOUT` seconds.
    """

    daemon_threads = True
    allow_reuse_address = os.name == "posix"  # on Windows a second process could take the port
    request_queue_size = 128

    def __init__(self, host: str, port: int, handler: type[BaseHTTPRequestHandler]) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._open: list[Any] = []
        self._lock = threading.Lock()
        try:
            super().__init__((host, port), handler)
        except OSError as exc:
            if exc.errno != errno.EADDRINUSE:
                raise
            raise OSError(exc.errno, f"{exc.strerror}. Give each process a port of its own") from exc

    def server_bind(self) -> None:
        """Bind the socket. `HTTPServer` would also look up the host's name, which may take long."""
        socketserver.TCPServer.server_bind(self)

    def get_request(self) -> tuple[Any, Any]:
        """Accept a connection, and end the oldest if there are too many. The caller ignores an `OSError`."""
        try:
            request, client = super().get_request()
        except OSError:  # if there are no more descriptors, the server would try again at once, without end
            self._end_oldest(keep=0)
            time.sleep(0.2)
            raise
        self._end_oldest(keep=MAX_CONNECTIONS - 1)
        with self._lock:
            self._open.append(request)
        return request, client

    def _end_oldest(self, keep: int) -> None:
        with self._lock:
            old, self._open = self._open[: len(self._open) - keep], self._open[-keep:] if keep else []
        for request in old:
            with contextlib.suppress(OSError):
                request.shutdown(socket.SHUT_RDWR)  # the thread of the connection notices this, and closes it

    def shutdown_request(self, request: Any) -> None:
        """Close a connection whose request has been answered."""
        with self._lock, contextlib.suppress(ValueError):
            self._open.remove(request)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log the error of a connection at DEBUG, since strangers can cause any number of them."""
        log.debug("metrics: a connection failed", exc_info=True)


@overload
def serve(
    metrics: Sequence[Metrics | JobMetrics], host: str, port: int, healthy: Callable[[], bool]
) -> AbstractContextManager[int]: ...


@overload
def serve(metrics: Metrics, port: int, healthy: Callable[[], bool]) -> AbstractContextManager[int]: ...


def serve(metrics: Any, *where: Any, **options: Any) -> AbstractContextManager[int]:
    """Serve `/metrics`, `/healthz`, `/leader` and `/leader/GROUP` inside the block. Yields the port.

    `/metrics` also has what the program itself measures with prometheus_client, and the CPU and memory of the process.
    `/` is the same as `/healthz`. GET, HEAD and OPTIONS get the same status, and a query is ignored.

    Args:
        metrics: the metrics of all groups. They must share one `MetricFamilies`.
        host: the address to listen on; an IPv6 address has colons, 0.0.0.0 means every interface.
        port: the port; 0 takes any free one.
        healthy: returns whether the workers run, for `/healthz`.

    Raises:
        OSError: the address or the port cannot be used.
    """
    if isinstance(metrics, Metrics):
        text = "serve(metrics, port, healthy) is now serve([metrics], host, port, healthy)"
        warnings.warn(text, DeprecationWarning, stacklevel=2)
        metrics, where = [metrics], ("0.0.0.0", *where)
    return _serve(metrics, *where, **options)


@contextlib.contextmanager
def _serve(metrics: Sequence[Metrics | JobMetrics], host: str, port: int, healthy: Callable[[], bool]) -> Iterator[int]:
    class Handler(BaseHTTPRequestHandler):
        timeout = TIMEOUT

        def do_GET(self) -> None:
            path = self.path.partition("?")[0]
            names = unquote(path), unquote(self.path)  # a group may have a question mark in its name
            if path == "/metrics":
                both = generate_latest(metrics[0].registry) + generate_latest(REGISTRY)  # the program's own are there
                self._answer(200, both, CONTENT_TYPE_LATEST)
            elif path in ("/", "/healthz"):  # load balancers ask for / if nobody tells them what to ask for
                alive = healthy()
                self._answer(200 if alive else 503, b"the worker runs\n" if alive else b"the worker has ended\n")
            elif asked := [m for m in metrics if path == "/leader" or f"/leader/{m.group}" in names]:
                leads = any(m.leads for m in asked)
                self._answer(200 if leads else 503, b"leading\n" if leads else b"standing by\n")
            else:
                self._answer(404, b"there are /metrics, /healthz, /leader and /leader/GROUP\n")

        def do_HEAD(self) -> None:
            self.do_GET()

        def do_OPTIONS(self) -> None:  # HAProxy asks so by default
            self.do_GET()

        def _answer(self, status: int, body: bytes, kind: str = "text/plain; charset=utf-8") -> None:
            self.send_response(status)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(body)))
            if self.command == "OPTIONS":
                self.send_header("Allow", "GET, HEAD, OPTIONS")
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Log nothing: a line for each request would hide the other lines."""

    with MetricsServer(host, port, Handler) as server:
        threading.Thread(target=server.serve_forever, name="politics-metrics", daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
