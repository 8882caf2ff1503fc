"""Stack inspection, for diagnostics such as "the job is stuck at this line"."""

import gc
import itertools
import sys
import threading
from types import FrameType

_frames_lock = threading.Lock()


def package_of(frame: FrameType) -> str:
    """Return the top-level package whose code runs in this frame; `__main__` for a script."""
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def _callers() -> list[str]:
    """Return the package of each calling frame, innermost first, starting at the first one outside `politics`."""
    packages, frame = list[str](), sys._getframe()
    while frame := frame.f_back:  # type: ignore[assignment]  # it ends with None
        packages.append(package_of(frame))
    return list(itertools.dropwhile("politics".__eq__, packages))


def is_called_by_script() -> bool:
    """Return whether our caller is the script that Python was started with."""
    return _callers()[:1] == ["__main__"]


def is_imported_by_cli() -> bool:
    """Return whether our caller is a module that the `politics` command is currently importing."""
    packages = _callers()
    return "politics" in packages and "importlib" in packages[: packages.index("politics")]


def frame_of(thread: int | None) -> FrameType | None:
    """Return the current frame of a thread, given its `threading.get_ident()`, or None.

    Garbage collection is paused, because before Python 3.11.9 a collection during this call deadlocks the interpreter.
    """
    with _frames_lock:
        gc_was_enabled = gc.isenabled()
        gc.disable()
        try:
            return sys._current_frames().get(thread or 0)
        finally:
            if gc_was_enabled:
                gc.enable()
