"""Makes a malformed host name fail as one that does not resolve.

Python encodes a name before it looks it up. If it cannot, it raises `UnicodeError` or `TypeError`, which no caller of a
socket expects.
"""

import encodings.idna  # noqa: F401 - a child that is forked during an import can never finish it
import socket

INVALID_HOST_NAME = (
    "the host name is invalid: a label between its dots is empty or too long, or has a forbidden character. "
    "Check for an unset variable"
)


def is_host_name(host: str) -> bool:
    """Return whether Python can look `host` up. An IP address counts."""
    try:
        host.encode("idna")
    except UnicodeError:
        return False
    return "\0" not in host


def check_host_name(host: str) -> None:
    """Raise `socket.gaierror` if `host` is malformed. The message omits it, since it may be part of a password."""
    if not is_host_name(host):
        raise socket.gaierror(socket.EAI_NONAME, INVALID_HOST_NAME)
