"""The sd_notify protocol: reports readiness, liveness and shutdown to systemd or a compatible service manager."""

import errno
import logging
import math
import os
import socket

from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

EXIT_SECONDS = 10.0
"""The time to release leases and exit, after the jobs have had their grace period."""
MAX_EXTENSION_SECONDS = 365 * 24 * 3600
OWNER_VARIABLE = "_POLITICS_NOTIFY_OWNER"
"""Tells child processes which process speaks for the service, as `PID:ADDRESS`."""


def _claim(address: str) -> bool:
    """Claim the notification socket for this process. Return False if one of its ancestors has claimed it.

    `$NOTIFY_SOCKET` stays set, because the application may send notifications of its own.
    """
    owner, _, claimed_address = os.environ.get(OWNER_VARIABLE, "").partition(":")
    if claimed_address == address:
        return owner == str(os.getpid())
    os.environ[OWNER_VARIABLE] = f"{os.getpid()}:{address}"
    return True


class ServiceManager:
    """A client of the notification socket. Errors are logged, never raised.

    A process is ready once its workers are campaigning, because a standby is healthy too. Watchdog pings come from the
    thread that waits for signals, so they detect a stalled interpreter but not a hung job. Use the metrics for that.

    The descendants of a process that has a client stay silent: systemd would take their shutdown for the service's.

    Args:
        address: a path, or an abstract name that starts with `@`. Empty if there is no service manager.
        watchdog: the watchdog timeout in seconds, or 0 if it is disabled.
        pid: the process that must send the pings, or 0 for any. Our parent's pid also counts: `uv run` or a shell.
    """

    def __init__(self, address: str, watchdog: float, pid: int) -> None:
        if address and not _claim(address):
            address = ""
        if address.startswith("@"):
            address = "\0" + address[1:]
        self._address = address
        self._error_level = logging.WARNING  # only for the first error
        self.period = math.inf
        """Seconds between watchdog pings."""
        is_watched = watchdog > 0 and pid in (0, os.getpid(), os.getppid())
        if address and is_watched:
            self.period = watchdog / 2

    def extend_stop_timeout(self, seconds: float) -> None:
        """Ask not to be killed while jobs take `seconds` to stop. systemd keeps `TimeoutStopSec=` if that is longer."""
        extension = min(seconds + EXIT_SECONDS, MAX_EXTENSION_SECONDS)
        self.notify(f"EXTEND_TIMEOUT_USEC={round(extension * 1e6)}")

    def notify(self, state: str) -> None:
        """Send one state, such as `READY=1`."""
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(1.0)
                sender.sendto(state.encode(), self._address)
        except (OSError, AttributeError) as exc:  # Windows has no AF_UNIX
            sandboxed = isinstance(exc, OSError) and exc.errno == errno.EAFNOSUPPORT
            hint = "; add AF_UNIX to RestrictAddressFamilies=" if sandboxed else ""
            message = "cannot send %s to systemd at %r, so it may kill this process: %s%s"
            log.log(self._error_level, message, state, self._address, exc, hint)
            self._error_level = logging.DEBUG
