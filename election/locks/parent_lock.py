"""The `politics lock` around this process, whose lock this process would wait for in vain.

`politics lock backup -- script` holds the lock until the script has ended. If the script asks for the same lock, each
waits for the other. So `politics lock` names its lock in an environment variable, and who would wait for it is refused.

A daemon keeps that variable when the lock is long free, or waits beside the command, and then does get the lock. So the
variable counts only if the record in the store is still the one of that very lock, and if this process has not left the
session of that `politics lock`, as daemons do with setsid(2).
"""

import json
import os
from collections.abc import Iterator, Mapping

from election.errors import NotElected
from election.record import Record, State
from election.term import LeaseTerm

VARIABLE = "POLITICS_LOCKS"
"""Names all locks around a process, as JSON: for each the id of the process that holds it, its lease and its fence."""


class ParentLockDeadlock(NotElected):
    """The lock is held by a `politics lock` that waits for this process."""


def held_locks_variable(term: LeaseTerm) -> dict[str, str]:
    """Return the variable for a command that this process runs while it has `term`."""
    return {VARIABLE: json.dumps([*_around(), (os.getpid(), term.name, term.fence)])}


def refuse_to_wait(lock: str, leases: Mapping[str, Record | None]) -> None:
    """Raise `ParentLockDeadlock` if each of these leases of a lock is held by a `politics lock` around this process."""
    if VARIABLE not in os.environ:
        return
    ours = {(name, fence) for pid, name, fence in _around() if _in_our_session(pid)}
    if all(each and each.state is State.HELD and (name, each.fence) in ours for name, each in leases.items()):
        raise ParentLockDeadlock(
            f"{lock}: the `politics lock` that has started this command holds it until the command ends, so this would "
            "wait for itself: take the lock once, or choose another name"
        )


def _around() -> Iterator[tuple[int, str, int]]:
    """Yield what the variable says. Anybody may have set it, so what makes no sense is left out."""
    try:
        listed = json.loads(os.environ.get(VARIABLE, "[]"))
    except (ValueError, RecursionError):
        return
    for each in listed if isinstance(listed, list) else ():
        if isinstance(each, list) and list(map(type, each)) == [int, str, int]:
            yield each[0], each[1], each[2]


def _in_our_session(pid: int) -> bool:
    try:
        return os.getsid(pid) == os.getsid(0)
    except (OSError, OverflowError):  # it has ended; or there is no such number
        return False
