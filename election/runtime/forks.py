"""Forked children: they get a copy of every object of their parent, and must not use its locks, sockets and threads."""

import functools
import logging
import os
import sys
import threading
import weakref
from collections.abc import Callable
from os import getpid
from types import MethodType
from typing import Any, Generic, TypeVar

T = TypeVar("T")

log = logging.getLogger("election")

no_fork = threading.RLock()
"""Nobody forks this process while another thread has it, so take it for moments only.

It is for locks that are not ours, which would stay locked in the child for ever: Python's lock of a module that is
imported, and those that OpenSSL takes when a TLS context is made.
"""

_generation, _pid = 0, getpid()
_noticing = threading.Lock()
_calls: set[Callable[[], Callable[[], object] | None]] = set()


class ProcessLocal(Generic[T]):
    """State that each process builds for itself, such as a lock, a connection or a thread.

        self._connection = ProcessLocal(connect)
        self._connection.get().send(request)

    The factory runs immediately, and again on the first `get()` in a forked child. The child keeps a reference to the
    inherited value, so that no finalizer closes a connection that the parent is still using.
    """

    def __init__(self, factory: Callable[[], T]) -> None:
        self._factory = factory
        self._values = {_current_generation(): factory()}

    def get(self) -> T:
        """Return the value for this process, building it if necessary."""
        generation = _current_generation()
        try:
            return self._values[generation]
        except KeyError:  # setdefault is atomic, so threads that race here get the same value
            return self._values.setdefault(generation, self._factory())

    def peek(self) -> T | None:
        """Return the value for this process, or None in a child that has not built one. Meant for `close()`."""
        return self._values.get(_current_generation())


def fork_detector() -> Callable[[], bool]:
    """Return a function that returns True in forked children of this process, and False in the process itself.

    An object that owns locks, sockets or threads asks this function before it uses them. It compares two numbers.
    Python counts for us in each child before `os.fork` returns there, and so does every library that forks and goes on
    with Python, since it must call `PyOS_AfterFork_Child`. Only a callback that was registered with
    `os.register_at_fork` before this module was imported runs earlier, and must not ask.

    uWSGI does not call it, unless `py-call-osafterfork` is set. So there we compare the numbers of the processes, too,
    which takes longer. To `Thread.is_alive`, the threads that have stayed in the parent live in the child.
    """
    return _detector(_current_generation())


@functools.cache  # so that all objects of a process share one function
def _detector(made: int) -> Callable[[], bool]:
    if _tells_nobody():
        return lambda: _current_generation() != made
    return lambda: _generation != made


def _tells_nobody() -> bool:
    return "uwsgi" in sys.modules  # this module exists in the processes of uWSGI only


def _current_generation() -> int:
    """Count as Python would have done, if this process has been forked since. Return the generation."""
    if _tells_nobody() and getpid() != _pid:
        with _noticing:
            if getpid() != _pid:
                _forked()
    return _generation


@functools.cache  # so that it is said once
def warn_if_uwsgi_will_fork() -> None:
    """Say so if uWSGI is going to fork this process, in which a thread is started now.

    If that thread runs at this very moment, it holds Python's lock, and nobody gives it back in the child.
    """
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "masterpid"):  # it may also be a file of the program
        return
    if uwsgi.worker_id() or uwsgi.mule_id() or not (uwsgi.masterpid() or uwsgi.numproc > 1):
        return
    if not uwsgi.opt.keys() & {"py-call-osafterfork", "py-call-uwsgi-fork-hooks"}:
        log.error("uWSGI forks this process, in which threads run now, so its workers may hang: set `lazy-apps = true`")


def call_after_fork(function: Callable[[], object]) -> None:
    """Have `function` called in each forked child, before `os.fork` returns there; under uWSGI some time later.

    What has a socket closes the child's copy there. A child may close all files, as daemons do, and open others under
    the same numbers. Then it would close these.

    A bound method is held weakly, so that this does not keep its object alive.
    """
    _calls.add(weakref.WeakMethod(function, _calls.discard) if isinstance(function, MethodType) else lambda: function)


def _forked() -> None:
    global _generation, _pid
    _generation, _pid = _generation + 1, getpid()
    for call in tuple(_calls):
        if function := call():
            function()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(before=no_fork.acquire, after_in_parent=no_fork.release, after_in_child=no_fork.release)
    os.register_at_fork(after_in_child=_forked)
