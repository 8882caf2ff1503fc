"""Tells apart the processes of `multiprocessing` and its forks: pool workers, managers and single processes.

It also sees the workers of executors and joblib, and a fork server's children. It imports none of them.
"""

import sys
import weakref
from typing import Any

_PACKAGES = ("multiprocessing", "multiprocess", "billiard")
_WORKER_NAMES = ("PoolWorker-", "LokyProcess-")
"""In the names that `Pool` and joblib give to their workers."""
_MANAGER_NAME = "Manager-"
"""In the name of a manager's process, which is named after its class."""

started_by_jobs = weakref.WeakSet[Any]()
"""The processes that a job's own code has started. They are in no pool, whatever their class."""


def pool_pids() -> set[int]:
    """Return every live child that `multiprocessing` or one of its forks has started, in a pool or not."""
    return {child.pid for child in _children()}


def worker_pids() -> set[int]:
    """Return the workers of pools and executors, or all `pool_pids` if this Python's executors cannot be listed."""
    pids = {child.pid for child in _children() if any(part in child.name for part in _WORKER_NAMES)}
    executors = sys.modules.get("concurrent.futures.process")
    if executors is None:
        return pids
    try:
        # No public API lists the executors. Each has a manager thread, which is a key of this weak dictionary.
        for reference in executors._threads_wakeups.keyrefs():  # iterating directly fails if one starts meanwhile
            manager_thread = reference()
            if manager_thread:
                pids.update(list(manager_thread.processes))
    except AttributeError, TypeError:  # these names are private
        return pool_pids()
    return pids


def shared_pids() -> set[int]:
    """Return the processes that other code than the job that started them may be using: those of pools and managers.

    They are instances of a context's class, such as `ForkProcess`, rather than of the plain `multiprocessing.Process`.
    So is `get_context().Process(...)`, which therefore counts too, unless a job's own code has started it.
    """
    shared = (child for child in _children() if _is_made_by_context(child) and child not in started_by_jobs)
    return {child.pid for child in shared} | worker_pids()


def awaited_pids() -> set[int]:
    """Return the processes that Python waits for at exit. It ends the others itself: daemons and managers."""
    return {child.pid for child in _children() if not child.daemon and not _is_manager(child)}


def _is_manager(child: Any) -> bool:
    return _is_made_by_context(child) and _MANAGER_NAME in child.name


def _is_made_by_context(child: Any) -> bool:
    plain_classes = tuple(module.Process for module in _modules("context") if hasattr(module, "Process"))
    return not isinstance(child, plain_classes)


def _children() -> list[Any]:
    return [child for module in _modules("process") for child in module.active_children()]


def _modules(submodule: str) -> list[Any]:
    names = [f"{package}.{submodule}" for package in _PACKAGES]
    return [sys.modules[name] for name in names if name in sys.modules]
