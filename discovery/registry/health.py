"""Health checks. A provider checks itself and announces the result, so consumers never probe it."""

from __future__ import annotations

import contextlib
import http.client
import inspect
import logging
import socket
import threading
from collections.abc import Callable
from functools import partial
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from discovery.errors import BadTime, BadURL
from discovery.registry.offer import MAX_REASON_BYTES
from discovery.registry.settings import reject_unexpanded
from election.clock import uptime
from election.durations import Duration, to_seconds

CHECK_INTERVAL_SECONDS = 2.0
CHECK_TIMEOUT_SECONDS = 5.0
MAX_CHECK_SECONDS = 86_400.0
"""The upper limit for both the interval and the timeout."""
log = logging.getLogger("discovery")

Check = Callable[[], object] | str
"""A function, an `http://` or `https://` URL, a path on the service's own URL, or `tcp://host:port`."""


class HealthMonitor:
    """Runs one service's health check on a dedicated thread, and reports why it fails.

    Args:
        service: the service name, for messages.
        url: the service's `url=`, against which a path is resolved.
        check, interval, timeout: see `Registry.register`.

    Raises:
        BadURL: `check` is not a valid address.
        BadTime: `interval` or `timeout` is out of range.
        TypeError: `check` is neither an address nor a synchronous function.
    """

    def __init__(self, service: str, url: str | None, check: Check, interval: Duration, timeout: Duration) -> None:
        self._interval = to_seconds(interval, "check_interval", positive=True, maximum=MAX_CHECK_SECONDS, error=BadTime)
        self._timeout = to_seconds(timeout, "check_timeout", positive=True, maximum=MAX_CHECK_SECONDS, error=BadTime)
        self._service, self._probe = service, _make_probe(check, url, self._timeout)
        self._reason = ""
        self._subscriber: Callable[[str], object] = lambda reason: None
        self._checked, self._stopped, self._lock = threading.Event(), threading.Event(), threading.Lock()

    def start(self) -> str:
        """Start checking, and return the result of the first check: why it failed, or an empty string."""
        threading.Thread(target=self._run, name=f"health check of {self._service}", daemon=True).start()
        self._checked.wait()
        return self._reason

    def subscribe(self, callback: Callable[[str], object]) -> None:
        """Call `callback` with the current result, and again whenever it changes. It must not block."""
        with self._lock:
            self._subscriber = callback
            callback(self._reason)

    def stop(self) -> None:
        """Stop checking, without waiting for a check that is running."""
        self._stopped.set()

    def _run(self) -> None:
        """Run one check at a time. A function cannot be interrupted, so a timer reports one that hangs."""
        timed_out = f"the check took longer than {self._timeout:g} s"
        while not self._stopped.is_set():
            started, timer = uptime(), threading.Timer(self._timeout, self._report, [timed_out])
            timer.start()  # a daemon thread, like its creator
            try:
                reason = self._probe()
            except BaseException as exc:  # noqa: BLE001 - even `sys.exit()` in a check must not end the checks
                reason = f"{type(exc).__name__}: {exc}".removesuffix(": ")
            timer.cancel()
            timer.join()
            self._report(timed_out if uptime() - started >= self._timeout else _printable(reason))
            self._stopped.wait(self._interval)

    def _report(self, reason: str) -> None:
        with self._lock:
            previous, self._reason = self._reason, reason
            self._checked.set()
            if reason == previous or self._stopped.is_set():
                return
            self._subscriber(reason)
        if not previous:
            log.warning("%s is unhealthy, so lookups skip it: %s", self._service, reason)
        elif not reason:
            log.info("%s is healthy", self._service)


def _make_probe(check: Check, url: str | None, timeout: float) -> Callable[[], str]:
    """Return a function that runs the check once. It fails by raising or by returning a reason."""
    if inspect.iscoroutinefunction(check):
        raise TypeError("check= cannot be an async function. Use a regular function or a health check URL")
    if callable(check):
        return partial(_call, check)
    if not isinstance(check, str):
        raise TypeError(f"check= must be a function or an address, not {check!r:.100}. Pass the function uncalled")
    with contextlib.suppress(ValueError):  # a malformed host or port
        if check.startswith("/"):
            check = urljoin(url or "", check)
        address = urlsplit(check if "://" in check else f"tcp://{check}")
        if address.hostname and address.username is None:
            is_http, port = address.scheme in ("http", "https"), address.port
            if is_http or (address.scheme == "tcp" and port and address.path in ("", "/")):
                reject_unexpanded(address.netloc, "The health check address")
                return partial(_get if is_http else _connect, address, timeout)
    raise BadURL(
        "Invalid health check address. Use http(s)://host/path or tcp://host:port, without credentials, "
        "or a path such as /health if the service has an HTTP URL"
    )


def _call(check: Callable[[], object]) -> str:
    result = check()
    if inspect.iscoroutine(result):  # it is truthy, so it would always pass
        result.close()
        return "the check returned a coroutine, but must be synchronous"
    return "" if result is None or result else f"the check returned {result!r}"


def _get(address: SplitResult, timeout: float) -> str:
    """Send a GET request. Unlike `urllib`, `http.client` ignores proxy variables and does not follow redirects."""
    connect = http.client.HTTPSConnection if address.scheme == "https" else http.client.HTTPConnection
    target = (address.path or "/") + (f"?{address.query}" if address.query else "")
    with contextlib.closing(connect(address.netloc, timeout=timeout)) as connection:
        connection.request("GET", quote(target, safe="%/?&=:;,@+$!*'()[]"))
        with connection.getresponse() as response:
            return "" if 200 <= response.status < 400 else f"HTTP {response.status} {response.reason}"


def _connect(address: SplitResult, timeout: float) -> str:
    socket.create_connection((address.hostname, address.port or 0), timeout).close()
    return ""


def _printable(reason: str) -> str:
    """Return a reason as one line that fits in an announcement."""
    line = "".join(char if char.isprintable() else " " for char in reason[:MAX_REASON_BYTES])
    return line.encode()[:MAX_REASON_BYTES].decode(errors="ignore").rstrip()
