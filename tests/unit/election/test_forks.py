"""Fork detection, fork callbacks and per-process state."""

import gc
import os
import subprocess
import sys
import threading
import time

from election.runtime.forks import ProcessLocal, call_after_fork, fork_detector, no_fork
from tests.support.waiting import DEADLINE


class Owner:
    def __init__(self) -> None:
        self.calls = 0
        self.forked = fork_detector()
        call_after_fork(self.after_fork)

    def after_fork(self) -> None:
        self.calls += 1


def in_child(expression: str, owner: Owner) -> bytes:
    """Evaluate an expression in a forked child, and return the `repr` of its value."""
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.write(writing, repr(eval(expression)).encode())
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(child, 0)
    with open(reading, "rb") as answer:
        return answer.read()


def test_detector_and_callback_fire_only_in_the_child() -> None:
    owner = Owner()
    for _ in range(2):
        assert in_child("owner.forked(), owner.calls, fork_detector()()", owner) == b"(True, 1, False)"
    assert (owner.forked(), owner.calls) == (False, 0)


def test_plain_function_can_be_a_callback() -> None:
    owner = Owner()
    call_after_fork(lambda: setattr(owner, "calls", owner.calls + 7))
    assert in_child("owner.calls", owner) == b"8"


def test_fork_waits_for_no_fork() -> None:
    owner, busy = Owner(), threading.Event()

    def work() -> None:
        with no_fork:
            busy.set()
            time.sleep(0.05)
            owner.calls = 10

    thread = threading.Thread(target=work)
    thread.start()
    busy.wait(DEADLINE)
    assert in_child("owner.calls, no_fork.acquire(timeout=1)", owner) == b"(11, True)"
    thread.join()


def test_callback_does_not_keep_its_object_alive() -> None:
    gc.disable()
    try:
        ended = []
        owner = Owner()
        owner.__class__ = type("Ended", (Owner,), {"__del__": lambda self: ended.append(True)})
        del owner
        assert ended
    finally:
        gc.enable()


def test_fork_by_uwsgi_is_detected_and_warned_about() -> None:
    program = """
import ctypes, logging, os, sys
from types import SimpleNamespace
zero, options = lambda: 0, {"master": True}
sys.modules["uwsgi"] = SimpleNamespace(worker_id=zero, mule_id=zero, masterpid=os.getpid, numproc=2, opt=options)
from election import Lock
from election.runtime.forks import call_after_fork, fork_detector
forked = fork_detector()
call_after_fork(lambda: print("calls"))
assert not forked()
if child := ctypes.PyDLL(None).fork():
    os.waitpid(child, 0)
    with Lock("report", store="memory://uwsgi"):
        pass
else:
    print(forked(), forked(), fork_detector()(), flush=True)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=DEADLINE)
    assert ended.stdout == "calls\nTrue True False\n"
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


def test_child_forked_during_a_store_import_can_open_a_store() -> None:
    """Python's import locks would otherwise stay locked in the child."""
    subprocess.run([sys.executable, "-W", "ignore", "-c", FORK_WHILE_IMPORTING], check=True)


def test_process_local_is_rebuilt_once_in_a_child():
    owner = Owner()
    owner.pids = ProcessLocal(lambda: [os.getpid()])
    expression = "owner.pids.peek(), owner.pids.get() == [os.getpid()], owner.pids.get() is owner.pids.peek()"
    assert in_child(expression, owner) == b"(None, True, True)"
    assert owner.pids.peek() == [os.getpid()]


def test_fork_callbacks_print_nothing_at_exit():
    script = """
import uuid
from discovery import Registry

class Service:
    def ping(self): ...

with Registry(uuid.uuid4().hex) as registry:  # another test run on this host must not have the name
    registry.register("Service", Service())
"""
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    assert "Exception ignored" not in result.stderr
