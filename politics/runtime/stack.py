"""Where a thread stands."""

import gc
import itertools
import sys
import threading
from types import FrameType

_frames_lock = threading.Lock()


def package_of(frame: FrameType) -> str:
    """Return the name of the package whose code runs in this frame; `__main__` for that of a script."""
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def _callers() -> list[str]:
    """Return the packages that have called us, the last one first, beginning with the first that is not ours."""
    packages, frame = list[str](), sys._getframe()
    while frame := frame.f_back:  # type: ignore[assignment]  # it ends with None
        packages.append(package_of(frame))
    return list(itertools.dropwhile("politics".__eq__, packages))


def is_called_by_script() -> bool:
    """Return whether the code that has called us is in the file that Python was started with."""
    return _callers()[:1] == ["__main__"]


def is_imported_by_cli() -> bool:
    """Return whether the code that has called us is in a file that a command of ours imports at this moment."""
    packages = _callers()
    return "politics" in packages and "importlib" in packages[: packages.index("politics")]


def frame_of(thread: int | None) -> FrameType | None:
    """Return the frame that runs in a thread, by its `threading.get_ident()`; None if it has none.

    Python before 3.11.9 stops for ever, with all its threads, if it collects garbage while it lists the frames.
    """
    with _frames_lock:
        collects = gc.isenabled()
        gc.disable()
        try:
            return sys._current_frames().get(thread or 0)
        finally:
            if collects:
                gc.enable()
