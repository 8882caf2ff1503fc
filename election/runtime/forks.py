"""Fork safety. A forked child inherits its parent's objects, but must not use their locks, sockets or threads."""

import functools
import logging
import os
import signal
import sys
import threading
import weakref
from collections.abc import Callable
from os import getpid
from types import MethodType
from typing import Any

from election.runtime.loggers import guarded_logger, warn_once

log = guarded_logger("election")

no_fork = threading.RLock()
"""Blocks `os.fork` in other threads while it is held, so hold it only briefly.

It protects third-party locks that would otherwise stay locked forever in the child: Python's import locks, and the
locks that OpenSSL takes while it creates a TLS context.
"""

_generation = 0
"""How many forks lie between this process and the one that imported this module."""
_pid = getpid()
_pid_check_lock = threading.Lock()
_functions: list[Callable[[], object]] = []
# Not `WeakMethod`, whose callback can print an AttributeError while the interpreter exits.
_methods: weakref.WeakKeyDictionary[object, set[Callable[[object], object]]] = weakref.WeakKeyDictionary()


class ProcessLocal[T]:
    """State that each process builds for itself, such as a lock, a connection or a thread.

        self._connection = ProcessLocal(connect)
        self._connection.get().send(request)

    The factory runs immediately, and again on the first `get()` in a forked child.

    Args:
        factory: builds the value.
        keep_inherited: whether a child keeps a reference to the inherited value, so that no finalizer closes a
            connection that the parent is still using. Pass False if the finalizer only closes this process's
            descriptor: the value is then dropped right after the fork (see `call_after_fork`).
    """

    def __init__(self, factory: Callable[[], T], *, keep_inherited: bool = True) -> None:
        self._factory = factory
        self._values = {_current_generation(): factory()}
        """The values by `_generation`. A child has a higher number than its parent, so it finds none at first."""
        if not keep_inherited:
            call_after_fork(self._drop_inherited)

    def _drop_inherited(self) -> None:
        self._values.pop(_generation - 1, None)

    def get(self) -> T:
        """Return the value for this process, building it if necessary."""
        generation = _current_generation() if "uwsgi" in sys.modules else _generation  # inlined for lease renewal
        try:
            return self._values[generation]
        except KeyError:  # setdefault is atomic, so threads that race here get the same value
            return self._values.setdefault(generation, self._factory())

    def peek(self) -> T | None:
        """Return the value for this process, or None in a child that has not built one. Meant for `close()`."""
        return self._values.get(_current_generation())


def fork_detector() -> Callable[[], bool]:
    """Return a function that returns False in this process, and True in any process forked from it.

    Use it for objects that belong to the parent and do nothing in a child. To rebuild state, use `ProcessLocal`.

    The check compares a counter that an `os.register_at_fork` hook increments. Fork hooks registered before this module
    was imported run earlier than that, and must not use a detector.

    uWSGI skips fork hooks unless `py-call-osafterfork` is set, so under uWSGI the check also compares process IDs,
    which is slower. `Thread.is_alive` is no substitute: there it reports the parent's threads as alive.
    """
    return _detector(_current_generation())


@functools.cache  # so that all objects of a process share one function
def _detector(generation: int) -> Callable[[], bool]:
    if _under_uwsgi():
        return lambda: _current_generation() != generation
    return lambda: _generation != generation


def _under_uwsgi() -> bool:
    return "uwsgi" in sys.modules  # only uWSGI provides this module


def _current_generation() -> int:
    """Return the fork count, first running the fork hooks if uWSGI has skipped them."""
    if _under_uwsgi() and getpid() != _pid:
        with _pid_check_lock:
            if getpid() != _pid:
                _after_fork()
    return _generation


def warn_if_uwsgi_will_fork() -> None:
    """Log an error if uWSGI will fork this process. Call this when starting a thread.

    If that thread holds the GIL at the moment of the fork, the GIL is never released in the child.
    """
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "masterpid"):  # the application may have its own module of that name
        return
    if uwsgi.worker_id() or uwsgi.mule_id():  # this process is already the result of the fork
        return
    will_fork = uwsgi.masterpid() or uwsgi.numproc > 1
    if not will_fork:
        return
    runs_fork_hooks = "py-call-osafterfork" in uwsgi.opt or "py-call-uwsgi-fork-hooks" in uwsgi.opt
    if not runs_fork_hooks:
        text = "uWSGI will fork this process while threads are running, so workers may hang; set `lazy-apps = true`"
        warn_once(log, text, level=logging.ERROR)


def call_after_fork(function: Callable[[], object]) -> None:
    """Call `function` in every forked child, before `os.fork` returns. Under uWSGI the call happens later.

    Use it to close inherited sockets promptly. A daemonizing child may close all descriptors and reuse their numbers,
    and a late close would then hit the wrong file. Bound methods are held weakly.
    """
    if isinstance(function, MethodType):
        _methods.setdefault(function.__self__, set()).add(function.__func__)
    else:
        _functions.append(function)


def _after_fork() -> None:
    global _generation, _pid
    _generation = _generation + 1
    _pid = getpid()
    for function in _functions:
        function()
    for reference in _methods.keyrefs():  # a copy, because a callback may register or drop other owners
        owner = reference()
        if owner is not None:
            for method in _methods[owner]:
                method(owner)


if hasattr(os, "register_at_fork"):  # Windows has no fork
    # The forking thread is the one that survives in the child, so it can release the lock on both sides.
    os.register_at_fork(before=no_fork.acquire, after_in_parent=no_fork.release, after_in_child=no_fork.release)
    os.register_at_fork(after_in_child=_after_fork)


def restore_in_children(handled: Callable[[], set[int]], restore: Callable[[], object]) -> None:
    """Call `restore` in each forked child, and keep the `handled` signals pending until it has.

    Otherwise a child would miss a signal that arrives first, and a pool may terminate its child immediately.
    """
    forking = threading.local()

    def block() -> None:
        numbers = handled()
        if numbers:
            already_blocked = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
            forking.blocked = numbers - already_blocked

    def unblock() -> None:
        blocked = getattr(forking, "blocked", None)
        forking.blocked = None  # this thread's next fork may block nothing
        if blocked:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)

    call_after_fork(restore)
    if hasattr(os, "register_at_fork"):  # in the child, this hook runs after those of `call_after_fork`
        os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=unblock)
