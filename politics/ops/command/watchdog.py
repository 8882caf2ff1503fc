"""A process of its own that kills a command when its time is over: `python watchdog.py PARENT CLOCK`.

The process that starts it writes `MESSAGE`s to its standard input: which group to kill, and when. It kills the group at
the last moment that it was told, or as soon as its input ends without a message for group 0, which ends the watchdog.

It is a process of its own because the one that starts it may be stopped, killed or stuck. Even then the group must not
outlive its lease. It imports little, so that it starts quickly.
"""

import contextlib
import os
import select
import signal
import struct
import sys
import time

# A group (0: the watchdog ends), and a moment in seconds on the clock `CLOCK` of election/clock.py, which all processes
# share.
MESSAGE = struct.Struct("=qd")


def groups_under(leader: int, all_users: bool = True) -> set[int]:
    """Return the process group of a command, and those that its processes have made, as timeout(1) does in a script.

    What has left the session of the command, as daemons do, is left out. But su(1) makes a session for what it runs as
    another user, and waits for it. That belongs to the command, and is found with `all_users`. Without /proc there is
    only the first group.
    """
    found, waiting = {leader}, [leader]
    while waiting:
        pid = waiting.pop()
        with contextlib.suppress(OSError):
            if os.getpgid(pid) == pid:
                found.add(pid)
            for child in children_of(pid):
                with contextlib.suppress(OSError):
                    if os.getsid(child) == os.getsid(pid) or (all_users and _user_of(child) != _user_of(pid)):
                        waiting.append(child)
    return found


def _user_of(pid: int) -> int:
    return os.stat(f"/proc/{pid}").st_uid


def children_of(pid: int) -> list[int]:
    """Return the processes that a process has started, and that still have it for a parent."""
    found: list[int] = []
    for thread in os.listdir(f"/proc/{pid}/task"):
        with open(f"/proc/{pid}/task/{thread}/children") as children:
            found += map(int, children.read().split())
    return found


def continue_siblings(parent: int) -> None:
    """Continue the stopped children of `parent`. Without /proc this does nothing.

    A Ctrl-Z may stop the new process of the command before it has begun the command's program. Until it has, Linux
    holds up the parent, which therefore cannot help. The parent has got the same Ctrl-Z, and passes it on afterwards.
    """
    with contextlib.suppress(OSError):
        for pid in children_of(parent):
            with open(f"/proc/{pid}/stat", "rb") as stat:  # the name in it may end within a letter
                if stat.read().rpartition(b")")[2].split()[0] == b"T":
                    os.kill(pid, signal.SIGCONT)


def main() -> None:
    """Wait until the watchdog is told to end, or until the group must be killed."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    parent, clock, group, moment = int(sys.argv[1]), getattr(time, sys.argv[2]), 0, float("inf")
    while (left := moment - time.clock_gettime(clock)) > 0:
        # Wait in short steps: select() does not count while the machine sleeps.
        if select.select([0], [], [], min(left, 0.25 if group else 0.02))[0]:
            data = os.read(0, MESSAGE.size)
            if not data:
                break
            group, moment = MESSAGE.unpack(data)
        elif not group:
            continue_siblings(parent)
    for each in groups_under(group) if group else ():
        with contextlib.suppress(OSError):
            os.killpg(each, signal.SIGKILL)


if __name__ == "__main__":
    main()
