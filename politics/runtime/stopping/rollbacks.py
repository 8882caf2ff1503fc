"""`Rollbacks`: lets each `except Exception` clause that a stop passes run up to its `rollback()`.

A stop is no `Exception`, so that no item is marked as failed, and nothing is retried without a lease. But a skipped
rollback would let the rerun commit half a batch. So we trace the stop on its way out of the job:

1. While Python compares it with a clause that rolls back, and only then, the stop is an `Exception`.
2. If another clause of that `try` is meant for the stop, that one runs instead. If it ends in `raise`, it has not dealt
   with the stop, so we jump from there to the clause that rolls back, as a debugger would.
3. After the rollback the stop is raised again, before the next statement or as the clause ends. A `with` block around
   the clause must see it, or it would commit. If Python lacks `ctypes`, the end of the function has to do.
"""

import contextlib
import functools
import sys
from collections.abc import Iterable
from types import FrameType
from typing import Any

from election.errors import LeadershipLost, LeaseLost
from politics.runtime.run.stack import is_application_frame
from politics.runtime.stopping.checkpoints import RollbackClause, is_in, outline_of
from politics.runtime.stopping.line_events import LineTracer

_CONTEXT_MANAGER_EXIT = contextlib._GeneratorContextManager.__exit__.__code__
"""A `@contextmanager` is not on the stack until this method resumes it."""


class Rollbacks:
    """Follows the stops of one call of a job. Create it on the job's thread. Its public methods are thread-safe."""

    def __init__(self) -> None:
        self._tracer = LineTracer(self._on_line, self._on_exit, self._on_clause_end)
        self._clauses = dict[FrameType, Iterable[RollbackClause]]()
        self._running = dict[FrameType, tuple[RollbackClause, LeadershipLost]]()
        """The frames that have caught a stop to roll back, and have yet to raise it again."""
        self._disguised: tuple[LeadershipLost, type[LeadershipLost]] | None = None
        """The stop that is an `Exception` at the moment, and its own class."""

    def expect_stop(self, frames: Iterable[FrameType]) -> None:
        """Trace each of the job's frames that would roll back after an error. Never raises."""
        with contextlib.suppress(Exception):  # an odd frame or source file must not prevent the stop
            self._tracer.watch(_CONTEXT_MANAGER_EXIT)
            for frame in filter(is_application_frame, frames):
                if clauses := outline_of(frame).rollbacks:
                    self._clauses[frame] = clauses
                    self._tracer.watch(frame.f_code)

    def close(self) -> None:
        """Trace nothing ever again."""
        self._tracer.close()
        self._clauses.clear()
        self._running.clear()

    # Called on the job's thread.

    def _on_line(self, frame: FrameType) -> None:
        self._end_disguise()
        stop = sys.exception()
        if frame in self._running:
            clause, caught = self._running[frame]
            if isinstance(stop, LeadershipLost) and frame.f_lineno not in clause.lines:
                del self._running[frame]  # a stop has left the clause without our help
            elif is_in(frame.f_lineno, clause.stops):
                if not is_in(frame.f_lineno, clause.guarded):  # otherwise it has to be raised once more
                    del self._running[frame]
                raise caught
        if not isinstance(stop, LeadershipLost) or isinstance(stop, Exception):
            return
        if frame.f_code is _CONTEXT_MANAGER_EXIT:
            self.expect_stop(_suspended_frames(frame.f_locals["self"].gen))
        for clause in self._clauses.get(frame, ()):
            if frame.f_lineno in clause.entry:
                self._enter(frame, clause, stop)
                break

    def _enter(self, frame: FrameType, clause: RollbackClause, stop: LeadershipLost) -> None:
        self._running[frame] = clause, stop
        if frame.f_lineno in clause.lines:
            self._disguised = stop, type(stop)
            stop.__class__ = LeaseLost
            return
        for name in frame.f_code.co_varnames:  # a jump would do this too, but with a warning
            frame.f_locals.setdefault(name, None)
        if clause.variable:
            frame.f_locals[clause.variable] = stop
        with contextlib.suppress(ValueError):  # Python refuses the jump
            frame.f_lineno = clause.first_line  # type: ignore[misc]

    def _on_clause_end(self, frame: FrameType) -> None:
        if frame not in self._running:
            return
        _clause, caught = self._running[frame]
        handled = sys.exception()
        is_ours = handled is caught or (isinstance(handled, BaseExceptionGroup) and caught in handled.exceptions)
        if is_ours and (ctypes := load_ctypes()):
            # Raising skips the instruction that ends the clause, so the thread would be handling the stop forever.
            ctypes.pythonapi.PyErr_SetHandledException(ctypes.py_object(None))
            self._end_disguise()
            del self._running[frame]
            raise caught

    def _on_exit(self, frame: FrameType) -> None:
        self._end_disguise()
        self._clauses.pop(frame, None)
        if frame in self._running:
            raise self._running.pop(frame)[1]

    def _end_disguise(self) -> None:
        if self._disguised:
            stop, own_class = self._disguised
            stop.__class__ = own_class
            self._disguised = None


def _suspended_frames(generator: Any) -> Iterable[FrameType]:
    while frame := getattr(generator, "gi_frame", None):
        yield frame
        generator = generator.gi_yieldfrom


@functools.cache
def load_ctypes() -> Any:
    """Return the module, or None if it cannot call the interpreter. Some Python builds lack it."""
    try:
        import ctypes
    except ImportError:
        return None
    return ctypes if hasattr(getattr(ctypes, "pythonapi", None), "PyThreadState_Get") else None
