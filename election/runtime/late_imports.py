"""Lets a thread import a driver after the main thread has ended.

The modules of Python's pools register a hook for the end of the main thread, so they cannot be imported afterwards.
redis-py and other drivers import them, although we use none of their pools.
"""

import importlib
import threading
from collections.abc import Callable

THREAD_POOLS = "concurrent.futures.thread"
PROCESS_POOLS = "concurrent.futures.process"

_patching = threading.Lock()


def import_pools(*modules: str) -> None:
    """Import these modules. Call this before importing a driver, because the main thread may end at any moment."""
    for module in modules:
        try:
            importlib.import_module(module)
        except RuntimeError:
            _import_after_shutdown(module)


def _import_after_shutdown(module: str) -> None:
    """Leave the module as if it had been imported in time: its hook has run, so its pools accept no calls."""
    hooks: list[Callable[[], object]] = []
    with _patching:
        register = threading._register_atexit  # type: ignore[attr-defined]
        threading._register_atexit = hooks.append  # type: ignore[attr-defined]
        try:
            importlib.import_module(module)
        finally:
            threading._register_atexit = register  # type: ignore[attr-defined]
    for hook in hooks:
        hook()
