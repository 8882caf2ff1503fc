"""Tags that let one process tell whether another has exited. Only reports use them, never an election.

A host name and a PID are not enough: containers share names, have their own PIDs, and reuse them. A tag is a digest of
the kernel's boot and the PID namespace, followed by a digest of the process's start time. Outside Linux it is random.
"""

import hashlib
import os
import socket

from election.runtime.forks import ProcessLocal
from election.runtime.signals import is_from_signal_handler, suppress_failure

NAMESPACE_LENGTH = 8
START_LENGTH = 4
TAG_LENGTH = NAMESPACE_LENGTH + START_LENGTH
MAX_PID = 2**22
"""Linux's limit."""
START_TIME_FIELD = 19
"""The position of `starttime` in /proc/PID/stat, after the command's name."""

_own_tag = ProcessLocal(list[str])
"""Holds this process's tag once it has been read. `ProcessLocal(_read_own_tag)` would read /proc at import."""


def own_tag() -> str:
    """Return the tag of this process."""
    known = _own_tag.get()
    if not known:
        known.append(_read_own_tag())
    return known[0]


def is_alive(pid: int, tag: str) -> bool | None:
    """Return whether the process with this PID and tag exists, or None if that cannot be seen from here."""
    is_same_namespace = tag[:NAMESPACE_LENGTH] == own_tag()[:NAMESPACE_LENGTH]
    if not is_same_namespace or not 0 < pid <= MAX_PID:
        return None
    if pid == os.getpid():
        return tag == own_tag()
    try:
        return _read_start(pid) == tag[NAMESPACE_LENGTH:]
    except OSError as exc:
        if is_from_signal_handler(exc):
            raise
        if _is_unused(pid):
            return False
        return None


def _is_unused(pid: int) -> bool:
    """Ask the kernel, because /proc may hide the processes of other users."""
    try:
        os.getpgid(pid)
    except OSError as error:
        if is_from_signal_handler(error):
            raise
        return isinstance(error, ProcessLookupError)
    return False


def _read_own_tag() -> str:
    with suppress_failure(OSError):
        if os.readlink("/proc/self") == str(os.getpid()):  # otherwise /proc shows another PID namespace
            with open("/proc/sys/kernel/random/boot_id") as file:
                boot = file.read()
            # Clones of a running virtual machine differ only in their host names.
            namespace = ascii((boot, os.readlink("/proc/self/ns/pid"), socket.gethostname()))
            return _digest(namespace.encode(), NAMESPACE_LENGTH) + _read_start(os.getpid())
    return os.urandom(TAG_LENGTH // 2).hex()


def _read_start(pid: int) -> str:
    """Return the digest of a process's start time. It is empty for a zombie, which has exited."""
    with open(f"/proc/{pid}/stat", "rb") as file:
        fields = file.read().rpartition(b")")[2].split()  # skip the command's name, which may contain anything
    if len(fields) <= START_TIME_FIELD:
        raise OSError(f"/proc/{pid}/stat is incomplete")
    state = fields[0]
    if state == b"Z":
        return ""
    return _digest(fields[START_TIME_FIELD], START_LENGTH)


def _digest(data: bytes, length: int) -> str:
    return hashlib.sha256(data).hexdigest()[:length]
