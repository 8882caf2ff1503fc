"""Suggests fixes for the OS errors that break mDNS."""

import errno
import sys

PORT = 5353
"""The mDNS UDP port, which all processes on a host share."""
_OUT_OF_FILES = (errno.EMFILE, errno.ENFILE)
ERRNO_HINTS = {
    **dict.fromkeys(_OUT_OF_FILES, "close unused files and registries, or raise the limit (ulimit -n)"),
    errno.EADDRINUSE: f"another process has bound UDP port {PORT} exclusively; for Avahi, set disallow-other-stacks=no",
    errno.EAFNOSUPPORT: "for systemd, add AF_INET, AF_INET6 and AF_NETLINK to RestrictAddressFamilies=",
    **dict.fromkeys(
        (errno.EPERM, errno.EACCES),
        f"allow packets to UDP port {PORT} in this host's firewall or this process's sandbox",
    ),
}
"""Suggested fixes by errno."""
if sys.platform == "darwin":
    ERRNO_HINTS[errno.EADDRINUSE] = f"another process has bound UDP port {PORT} exclusively: see sudo lsof -i :{PORT}"
    ERRNO_HINTS[errno.EHOSTUNREACH] = (
        "grant the parent app local network access in System Settings > Privacy & Security > Local Network"
    )


def is_out_of_files(exc: BaseException | None) -> bool:
    """Return whether an error means that no file descriptor is left, which says nothing about the network."""
    return isinstance(exc, OSError) and exc.errno in _OUT_OF_FILES


def explain(exc: BaseException) -> str:
    """Return an exception's message, followed by the suggested fix if there is one."""
    hint = ERRNO_HINTS.get(exc.errno or 0) if isinstance(exc, OSError) else None
    message = str(exc) or repr(exc)
    return f"{message}: {hint}" if hint else message
