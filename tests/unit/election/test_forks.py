"""A forked child is told that it is not its parent's process."""

import gc
import os
import subprocess
import sys
import threading
import time

from election.runtime.forks import call_after_fork, fork_detector, no_fork
from tests.support.waiting import DEADLINE


class Owner:
    """Something that asks whether it is in a child, and counts how often it was told."""

    def __init__(self) -> None:
        self.told = 0
        self.forked = fork_detector()
        call_after_fork(self.tell)

    def tell(self) -> None:
        self.told += 1


def in_child(question: str, owner: Owner) -> bytes:
    """Return what a forked child answers to a question about the owner."""
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.write(writing, repr(eval(question)).encode())
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(child, 0)
    with open(reading, "rb") as answer:
        return answer.read()


def test_a_child_knows_that_it_is_one() -> None:
    """It is told before `fork` returns, each child once; the parent never is. A detector made there says no."""
    owner = Owner()
    for _ in range(2):
        assert in_child("owner.forked(), owner.told, fork_detector()()", owner) == b"(True, 1, False)"
    assert (owner.forked(), owner.told) == (False, 0)


def test_a_function_is_called_too() -> None:
    """One of a module resets its globals."""
    owner = Owner()
    call_after_fork(lambda: setattr(owner, "told", owner.told + 7))
    assert in_child("owner.told", owner) == b"8"


def test_a_fork_waits_for_a_thread_that_wants_none() -> None:
    """Otherwise the child may get a library in the middle of its work. Its own threads can say the same."""
    owner, busy = Owner(), threading.Event()

    def work() -> None:
        with no_fork:
            busy.set()
            time.sleep(0.05)
            owner.told = 10

    thread = threading.Thread(target=work)
    thread.start()
    busy.wait(DEADLINE)
    assert in_child("owner.told, no_fork.acquire(timeout=1)", owner) == b"(11, True)"
    thread.join()


def test_an_object_is_not_kept_alive() -> None:
    """One that nobody uses any more ends at once."""
    gc.disable()
    try:
        ended = []
        owner = Owner()
        owner.__class__ = type("Ended", (Owner,), {"__del__": lambda self: ended.append(True)})
        del owner
        assert ended
    finally:
        gc.enable()


def test_a_child_of_uwsgi_notices_it_by_itself() -> None:
    """uWSGI forks in C, and does not tell Python. Who has a lease before is warned, since its thread may hang."""
    program = """
import ctypes, logging, os, sys
from types import SimpleNamespace
zero, options = lambda: 0, {"master": True}
sys.modules["uwsgi"] = SimpleNamespace(worker_id=zero, mule_id=zero, masterpid=os.getpid, numproc=2, opt=options)
from election import Lock
from election.runtime.forks import call_after_fork, fork_detector
forked = fork_detector()
call_after_fork(lambda: print("told"))
assert not forked()
if child := ctypes.PyDLL(None).fork():
    os.waitpid(child, 0)
    with Lock("report", store="memory://uwsgi"):
        pass
else:
    print(forked(), forked(), fork_detector()(), flush=True)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=DEADLINE)
    assert ended.stdout == "told\nTrue True False\n"
    assert "set `lazy-apps = true`" in ended.stderr


FORK_WHILE_IMPORTING = """
import importlib.abc, os, signal, sys, threading, time
from election import open_register
begun = threading.Event()
class Slow(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name == "election.stores.memcached.register":
            begun.set()
            time.sleep(0.1)
sys.meta_path.insert(0, Slow())
threading.Thread(target=open_register, args=["memcached://127.0.0.1"]).start()
begun.wait()
if os.fork() == 0:
    signal.alarm(20)
    open_register("memcached://127.0.0.1")
    os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_a_child_that_is_forked_while_a_thread_opens_a_store_can_open_one() -> None:
    """Python's locks of modules stay locked in a child."""
    subprocess.run([sys.executable, "-W", "ignore", "-c", FORK_WHILE_IMPORTING], check=True)
