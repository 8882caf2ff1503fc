"""What you can do about errors in announcing."""

from __future__ import annotations

import errno
import sys

PORT = 5353
"""The UDP port of multicast DNS, which all programs of a machine share."""
REMEDIES = {
    errno.EADDRINUSE: f"a program keeps UDP port {PORT} to itself; for Avahi, set disallow-other-stacks=no",
    errno.EAFNOSUPPORT: "for systemd, add AF_INET, AF_INET6 and AF_NETLINK to RestrictAddressFamilies=",
    **dict.fromkeys(
        (errno.EPERM, errno.EACCES),
        f"let the firewall of this machine, or the sandbox of this program, pass packets to UDP port {PORT}",
    ),
}
"""For errors of the operating system, by number, what to do."""
if sys.platform == "darwin":
    REMEDIES[errno.EHOSTUNREACH] = (
        "let the app in which this runs use the local network: System Settings > Privacy & Security > Local Network"
    )


def explain(exc: BaseException) -> str:
    """Return the text of an error, and what to do about it."""
    remedy = REMEDIES.get(exc.errno or 0) if isinstance(exc, OSError) else None
    return (str(exc) or repr(exc)) + (f": {remedy}" if remedy else "")
