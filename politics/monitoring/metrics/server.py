"""The HTTP server behind `--metrics-port`: the metrics, and the health checks."""

import contextlib
import errno
import os
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, NamedTuple
from urllib.parse import unquote

from prometheus_client import REGISTRY, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from election import Register
from election.retries import LogThrottle
from election.runtime.host_names import check_host_name
from politics.health.readiness import why_not_ready
from politics.monitoring.metrics.groups import Metrics
from politics.monitoring.metrics.jobs import JobMetrics
from politics.monitoring.metrics.store_check import StoreCheck
from politics.runtime.loggers import guarded_logger
from politics.runtime.run.error_text import summarize

log = guarded_logger("politics")

MAX_CONNECTIONS = 16
"""Limit on open connections. A new one evicts the oldest, so idle clients cannot lock others out."""
IDLE_TIMEOUT_SECONDS = 5.0


class MetricsServer(socketserver.ThreadingMixIn, HTTPServer):
    """An HTTP server that limits its connections, and therefore its threads and file descriptors."""

    daemon_threads = True
    allow_reuse_address = os.name == "posix"  # on Windows a second process could take the port
    request_queue_size = 128

    def __init__(self, host: str, port: int, handler: type[BaseHTTPRequestHandler]) -> None:
        check_host_name(host)
        self._dual_stack = host == "::" and socket.has_dualstack_ipv6()
        if host == "::" and not self._dual_stack:  # the kernel has no IPv6
            host = "0.0.0.0"
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._connections: list[Any] = []
        self._lock = threading.Lock()
        try:
            super().__init__((host, port), handler)
        except OSError as exc:
            if exc.errno != errno.EADDRINUSE:
                raise
            raise OSError(exc.errno, f"{exc.strerror}. Give each process a different port") from exc

    def server_bind(self) -> None:
        """Bind without the reverse DNS lookup of `HTTPServer`, which can be slow."""
        if self._dual_stack:  # the default depends on the system
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        socketserver.TCPServer.server_bind(self)

    def get_request(self) -> tuple[Any, Any]:
        """Accept a connection, evicting the oldest if there are too many. The caller ignores `OSError`."""
        try:
            request, client = super().get_request()
        except OSError:  # probably out of file descriptors: free some, and avoid a busy loop
            self._evict_oldest(keep=0)
            time.sleep(0.2)
            raise
        self._evict_oldest(keep=MAX_CONNECTIONS - 1)
        with self._lock:
            self._connections.append(request)
        return request, client

    def _evict_oldest(self, keep: int) -> None:
        with self._lock:
            excess = max(0, len(self._connections) - keep)
            old = self._connections[:excess]
            del self._connections[:excess]
        for request in old:
            with contextlib.suppress(OSError):
                request.shutdown(socket.SHUT_RDWR)  # the connection's thread then closes it

    def shutdown_request(self, request: Any) -> None:
        with self._lock, contextlib.suppress(ValueError):
            self._connections.remove(request)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log at DEBUG only, because untrusted clients can cause any number of errors."""
        log.debug("metrics: a connection failed", exc_info=True)


class _Response(NamedTuple):
    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class _Endpoints:
    """The response for each URL. See `serve`."""

    metrics: Sequence[Metrics | JobMetrics]
    healthy: Callable[[], bool]
    store_check: StoreCheck
    collector_errors: LogThrottle = field(default_factory=lambda: LogThrottle(log))

    def get(self, target: str) -> _Response:
        path = target.partition("?")[0]
        if path == "/metrics":
            body = generate_latest(self.metrics[0].registry) + self._application_metrics()
            return _Response(200, body, CONTENT_TYPE_LATEST)
        if path in ("/", "/healthz"):  # load balancers request / by default
            return self._liveness()
        if path == "/readyz":
            return self._readiness()
        names = unquote(path), unquote(target)  # a group may have a question mark in its name
        groups = [each for each in self.metrics if path == "/leader" or f"/leader/{each.group}" in names]
        if not groups:
            return _Response(404, b"Not found. Try /metrics, /healthz, /readyz, /leader or /leader/GROUP\n")
        if any(group.leads for group in groups):
            return _Response(200, b"leading\n")
        return _Response(503, b"standing by\n")

    def _application_metrics(self) -> bytes:
        """Return the default registry's metrics, or none if a collector raises. The alerts still need ours."""
        try:
            return generate_latest(REGISTRY)
        except Exception as exc:  # noqa: BLE001 - it runs the application's code
            message = "metrics: serving only those of politics, because one of the application's collectors raised %s"
            self.collector_errors.warn("collector", message, summarize(exc))
            return b""

    def _liveness(self) -> _Response:
        if self.healthy():
            return _Response(200, b"the worker runs\n")
        return _Response(503, b"the worker has ended\n")

    def _readiness(self) -> _Response:
        obstacle = why_not_ready(self.metrics, running=self.healthy(), may_write=self.store_check.may_write)
        if obstacle:
            return _Response(503, f"{obstacle}\n".encode())
        return _Response(200, b"ready\n")


@contextlib.contextmanager
def serve(
    metrics: Sequence[Metrics | JobMetrics],
    host: str,
    port: int,
    healthy: Callable[[], bool],
    *,
    stores: Mapping[str, Register] | None = None,
) -> Iterator[int]:
    """Serve `/metrics`, `/healthz`, `/readyz`, `/leader` and `/leader/GROUP` in a `with` block, which gets the port.

    `/metrics` includes prometheus_client's default registry: the application's own metrics, CPU and memory. `/` is an
    alias of `/healthz`. GET, HEAD and OPTIONS return the same status, and query strings are ignored.

    Args:
        metrics: one item per group. They must share one `MetricFamilies`.
        host: the address to listen on. `::` means all IPv4 and IPv6 addresses, and 0.0.0.0 all IPv4 addresses.
        port: the port to listen on. 0 picks a free one.
        healthy: returns whether the workers are running, for `/healthz`. For `/readyz` they must be able to lead.
        stores: the store of each lease, by name. `/readyz` then also requires the permission to write those leases.

    Raises:
        OSError: the address cannot be bound.
    """
    store_check = StoreCheck(stores or {}, [group for group in metrics if isinstance(group, Metrics)])
    endpoints = _Endpoints(metrics, healthy, store_check)

    class Handler(BaseHTTPRequestHandler):
        timeout = IDLE_TIMEOUT_SECONDS

        def do_GET(self) -> None:
            response = endpoints.get(self.path)
            self.send_response(response.status)
            self.send_header("Content-Type", response.content_type)
            self.send_header("Content-Length", str(len(response.body)))
            if self.command == "OPTIONS":
                self.send_header("Allow", "GET, HEAD, OPTIONS")
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(response.body)

        def do_HEAD(self) -> None:
            self.do_GET()

        def do_OPTIONS(self) -> None:  # HAProxy's default health check
            self.do_GET()

        def log_message(self, *_: object) -> None:
            """Disable the access log, which would drown out the worker's own log."""

    with MetricsServer(host, port, Handler) as server:
        threading.Thread(target=server.serve_forever, name="politics-metrics", daemon=True).start()
        store_check.start()
        try:
            yield server.server_address[1]
        finally:
            store_check.stop.set()
            server.shutdown()
