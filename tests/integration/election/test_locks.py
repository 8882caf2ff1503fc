"""`Lock`, `Semaphore` and `ReadWriteLock` between real processes, of which one is killed."""

import contextlib
import itertools
import json
import signal
import sys
from pathlib import Path

import pytest

from election import Lock, ReadWriteLock, Semaphore
from tests.support.commands import politics
from tests.support.processes import python, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

Section = tuple[float, float, int, str, int]
"""From when until when a process has held the lock for certain, which process, its kind, and the fence."""


def sections(diary: Path) -> list[Section]:
    """What the processes have written, in the order in which they took the lock."""
    held: dict[tuple[int, int], list[tuple[float, str, int]]] = {}
    for line in diary.read_text().splitlines(keepends=True):
        if line.endswith("\n"):
            pid, turn, kind, fence, now = json.loads(line)
            held.setdefault((pid, turn), []).append((now, kind, fence))
    return sorted((held[key][0][0], held[key][-1][0], key[0], *held[key][0][1:]) for key in held)


def most_together(done: list[Section]) -> int:
    """How many have held it at one moment."""
    steps = sorted(itertools.chain(*([(begin, 0), (end, 1)] for begin, end, *_ in done)))
    return max(itertools.accumulate(-1 if ends else 1 for _, ends in steps))


@pytest.mark.parametrize(
    ("kinds", "most"),
    [(["Lock"] * 4, 1), (["Semaphore"] * 5, 2), (["read", "read", "write", "read", "write"], 2)],
    ids=["Lock", "Semaphore", "ReadWriteLock"],
)
def test_no_more_than_may_and_one_that_is_killed_is_replaced(
    tmp_path: Path, own_memcached: Memcached, kinds: list[str], most: int
) -> None:
    """Nobody is together with a writer, and its fence is larger than all before. The last process dies holding it."""
    diary = tmp_path / "diary"
    diary.touch()
    command = [sys.executable, "-m", "tests.support.programs.locker", diary, own_memcached.url]
    with contextlib.ExitStack() as stack:
        killed = stack.enter_context(running(*command, kinds[-1], "2")).popen
        others = {stack.enter_context(running(*command, kind)).popen.pid for kind in kinds[:-1]}
        assert killed.wait(DEADLINE) == -signal.SIGKILL
        died = max(end for _, end, who, *_ in sections(diary) if who == killed.pid)
        until(lambda: {who for begin, _, who, *_ in sections(diary) if begin > died} == others, "everybody else")
        until(lambda: most_together(sections(diary)) >= most, "as many as may")
    done = sections(diary)
    if "read" not in kinds:
        assert most_together(done) == most
    for begin, end, who, kind, fence in done:
        if kind in ("Lock", "write"):
            assert [other for other in done if other[2] != who and other[0] <= end and begin <= other[1]] == []
            assert all(other[4] < fence for other in done if other[1] < begin)


WAITS = """
import sys
from election import Lock, ReadWriteLock, Semaphore
print("waits", flush=True)
Lock("x", store=sys.argv[1]).acquire()
"""


def test_ctrl_c_ends_the_wait(old_store: str) -> None:
    """At once, and nothing is held afterwards."""
    with Lock("x", store=old_store), python(WAITS, old_store) as waiting:
        waiting.line("waits")
        waiting.popen.send_signal(signal.SIGINT)
        assert "KeyboardInterrupt" in waiting.result()[1]
    Lock("x", store=old_store).acquire(timeout=0).resign()


def test_the_command_line_and_programs_exclude_each_other(old_store: str) -> None:
    """As flock(1) has it: those who say --shared are together, and never with one who does not."""

    def status(*options: str) -> int:
        return politics("lock", "x", "--store", old_store, "--wait", "0", *options, "--", "true").status

    lock = ReadWriteLock("x", store=old_store)
    with lock.read:
        assert (status("--shared"), status()) == (0, 75)
    with lock.write:
        assert (status("--shared"), status()) == (75, 75)
    with Semaphore("x", 2, store=old_store), Semaphore("x", 2, store=old_store):
        assert (status("-n", "2"), status()) == (75, 0)
