"""A helper process that kills a command or a run at its deadline: `python watchdog.py PARENT CLOCK_ID [mark]`.

The parent writes a `MESSAGE` to stdin whenever the deadline changes. The watchdog kills the process group at the latest
deadline, or as soon as stdin closes. To make it exit without killing anything, the parent sends group 0 and deadline 0.

With `mark`, it has inherited the lock of the parent's crash mark. If the parent dies, it exits only once the command is
dead, so that no standby takes over earlier.

It is a separate process because the command must not outlive its lease even if the parent is stopped, killed or stuck.
It imports little, so that it starts quickly.
"""

import contextlib
import os
import select
import signal
import struct
import sys
import time

# A process group ID, and a deadline in seconds on the system-wide clock that `election.clock.CLOCK_ID` identifies.
MESSAGE = struct.Struct("=qd")
_STDIN = 0
_ARMED_POLL_SECONDS = 0.25
_UNARMED_POLL_SECONDS = 0.02  # see `continue_siblings`


def groups_under(leader: int, all_users: bool = True) -> set[int]:
    """Return a command's process group and any groups that its descendants created, as timeout(1) does.

    Processes that left the session, such as daemons, are excluded. su(1) also creates a session but waits for it, so
    `all_users` includes children that run as another user. Without /proc, only the first group is found.
    """
    found = {leader}
    pending = [leader]
    while pending:
        pid = pending.pop()
        with contextlib.suppress(OSError):
            if os.getpgid(pid) == pid:
                found.add(pid)
            for child in children_of(pid):
                with contextlib.suppress(OSError):
                    if os.getsid(child) == os.getsid(pid) or (all_users and _user_of(child) != _user_of(pid)):
                        pending.append(child)
    return found


def groups_of(leader: int) -> set[int]:
    """Like `groups_under`, but if the command has its own session, include the groups there whose parent has died."""
    found = groups_under(leader)
    with contextlib.suppress(OSError):
        for pid in _all_pids():
            with contextlib.suppress(OSError):
                if os.getsid(pid) == leader:
                    found.add(os.getpgid(pid))
    return found


def _all_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def _stat_fields(pid: int) -> list[bytes]:
    """Return the fields of `/proc/PID/stat` that follow the process's name: state, parent, process group and so on."""
    with open(f"/proc/{pid}/stat", "rb") as stat:  # as bytes, because the name may be truncated mid-character
        return stat.read().rpartition(b")")[2].split()


def _user_of(pid: int) -> int:
    return os.stat(f"/proc/{pid}").st_uid


def children_of(pid: int) -> list[int]:
    """Return the pids of a process's children."""
    found: list[int] = []
    for thread in os.listdir(f"/proc/{pid}/task"):
        with open(f"/proc/{pid}/task/{thread}/children") as children:
            found += map(int, children.read().split())
    return found


def any_running(groups: set[int]) -> bool:
    """Return whether these process groups have a live process. Needs /proc.

    Zombies do not count: many containers have no init process to reap them.
    """
    for pid in _all_pids():
        with contextlib.suppress(OSError, ValueError):
            state, _parent, group = _stat_fields(pid)[:3]
            has_exited = state in (b"Z", b"X")
            if int(group) in groups and not has_exited:
                return True
    return False


def continue_siblings(parent: int) -> None:
    """Resume the stopped children of `parent`. Does nothing without /proc.

    Ctrl-Z can stop the command's process before it calls exec. On Linux, `subprocess` starts it with vfork, which
    blocks the parent until that exec, so the two would wait forever unless this watchdog resumes the child. The parent
    receives the same Ctrl-Z and forwards it afterwards.
    """
    with contextlib.suppress(OSError):
        for pid in children_of(parent):
            is_stopped = _stat_fields(pid)[0] == b"T"
            if is_stopped:
                os.kill(pid, signal.SIGCONT)


def main() -> None:
    """Wait for the deadline, then kill the process group unless the parent has disarmed the watchdog."""
    for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signum, signal.SIG_IGN)
    parent = int(sys.argv[1])
    clock = int(sys.argv[2])
    group = 0  # there is nothing to kill: before the first message, and after the parent has disarmed the watchdog
    deadline = float("inf")
    left = deadline - time.clock_gettime(clock)
    parent_died = False
    while left > 0:
        # Wait in short steps, because select() does not count time spent in suspend.
        step = _ARMED_POLL_SECONDS if group else _UNARMED_POLL_SECONDS
        readable, _, _ = select.select([_STDIN], [], [], min(left, step))
        if readable:
            data = os.read(_STDIN, MESSAGE.size)
            if not data:
                parent_died = True
                break
            group, deadline = MESSAGE.unpack(data)
        elif not group:
            continue_siblings(parent)
        left = deadline - time.clock_gettime(clock)
    if not group:
        return
    groups = groups_of(group)
    for pgid in sorted(groups, key=lambda pgid: pgid != group):  # the command first, so that it cannot react
        with contextlib.suppress(OSError):
            os.killpg(pgid, signal.SIGKILL)
    holds_mark = "mark" in sys.argv[3:]
    if parent_died and holds_mark:
        _wait_until_dead(groups)


def _wait_until_dead(groups: set[int]) -> None:
    pause = 0.004
    while any_running(groups):
        time.sleep(pause)
        pause = min(2 * pause, 1.0)


if __name__ == "__main__":
    main()
