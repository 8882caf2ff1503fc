"""The `with` blocks of this process that hold a lock.

They are remembered for two reasons. A block may end in another thread than it began in, and then has to find its own
term. And a thread that would wait for a lock that it holds itself gets an error at once. Otherwise it would wait for
ever, and renew meanwhile what it waits for.
"""

import atexit
import contextvars
import gc
import inspect
import sys
import threading
from types import CodeType, FrameType, GeneratorType
from typing import NamedTuple

from election.register import Register
from election.runtime.greenlets import in_event_loop
from election.term import LeaseTerm

_PAUSES = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Block(NamedTuple):
    """A `with` block that holds a lock."""

    lock: object
    term: LeaseTerm
    thread: int
    paused: tuple[int, CodeType] | None
    """The generator or coroutine that the block is in, if any: see `_paused`."""
    stacked: bool
    """Whether an `ExitStack` has entered the block, and will end it."""

    def is_around(self) -> bool:
        """Return whether this thread is in the block now, and has not left it paused to do something else."""
        return self.thread == threading.get_ident() and self.term in _around.get()


_open: dict[LeaseTerm, Block] = {}
"""The blocks of all threads."""

_around: contextvars.ContextVar[tuple[LeaseTerm, ...]] = contextvars.ContextVar(
    "election.locks.with_blocks", default=()
)
"""The terms of the blocks around the running code. It is a context variable, since web frameworks run many requests in
one thread, each in a context of its own."""


def begin(lock: object, term: LeaseTerm, caller: FrameType) -> None:
    """Remember the block in `caller`, which has taken this lock and holds it by this term."""
    _open[term] = Block(lock, term, threading.get_ident(), _paused(caller), _is_stacked(caller))
    if not _is_called_by_a_pool(caller):
        _around.set((*filter(_open.get, _around.get()), term))


def end(term: LeaseTerm) -> None:
    """Forget the block that held its lock by this term."""
    _open.pop(term, None)
    _around.set(tuple(filter(_open.get, _around.get())))


def ending(lock: object, caller: FrameType) -> LeaseTerm | None:
    """Return the term of that block of this lock which ends in `caller`; None if nobody can tell which block it is.

    Several blocks may hold a semaphore through one object, and the work in the others goes on. So the right one has to
    be found:

    1. A generator or a coroutine ends its own block, whatever thread continues it.
    2. Other code ends the last block that this thread is in. It ends a generator's block only if there is no other. An
       `ExitStack` may come from another thread. So an `ExitStack` ends a block of an `ExitStack`, and a `with`
       statement one of a `with` statement, if there is one.
    3. If this thread is in no block, the block was begun in another thread. If this lock has only one block, it is that
       one. If it has several, one that has lost its lease is chosen, since ending that takes the lock from nobody.
    """
    blocks, paused = [block for block in list(_open.values()) if block.lock is lock], _paused(caller)
    ours = [block for block in blocks if paused and block.paused == paused]
    alike = [block for block in blocks if block.stacked == _is_stacked(caller)] or blocks
    ours = ours or sorted((block for block in alike if block.is_around()), key=lambda block: not block.paused)
    ours = ours or (blocks if len(blocks) == 1 else [block for block in blocks if not block.term.valid])
    return ours[-1].term if ours else None


def would_wait_for_itself(register: Register, name: str) -> bool:
    """Return whether this thread is in a block that holds the lease `name`, and so cannot end while the thread waits.

    The block may have begun in another context of this thread, such as that of a task. If this is the main thread, if
    it runs an event loop, or if it is just running the generator of the block, no other thread will end that block.
    """
    here = threading.get_ident()
    stays = here == threading.main_thread().ident or in_event_loop()
    return any(
        (block.thread, block.term.name, block.term.register) == (here, name, register)
        and block.term.valid
        and (stays or block.is_around() or _runs(block))
        for block in list(_open.values())
    )


def _runs(block: Block) -> bool:
    """Return whether this thread is just running the generator or coroutine that the block is in."""
    frame: FrameType | None = sys._getframe()
    while frame and (id(frame), frame.f_code) != block.paused:
        frame = frame.f_back
    return frame is not None


@atexit.register
def _close_generators() -> None:
    """Close the generators of the main thread that are paused in a block, so that they release their locks.

    The interpreter would close them a moment later. But by then a thread that is gone may hold the lock of the store's
    connection.
    """
    here = threading.get_ident()
    blocks = [block for block in list(_open.values()) if block.thread == here]
    paused = {block.paused[0]: block.term for block in blocks if block.paused}
    for each in gc.get_objects() if paused else ():
        if type(each) is GeneratorType and (term := paused.get(id(each.gi_frame))):
            each.close()
            term.resign()


def _paused(caller: FrameType) -> tuple[int, CodeType] | None:
    """Return what identifies the generator or coroutine that calls, maybe by `contextlib`; None if there is none.

    It is not the frame itself. A reference to the frame would keep its variables alive, and a generator that nobody
    continues any more would never be closed.
    """
    frame: FrameType | None = caller
    while frame and frame.f_globals.get("__name__") == "contextlib":
        frame = frame.f_back
    return (id(frame), frame.f_code) if frame and frame.f_code.co_flags & _PAUSES else None


def _is_stacked(caller: FrameType) -> bool:
    return caller.f_globals.get("__name__") == "contextlib"


def _is_called_by_a_pool(caller: FrameType) -> bool:
    """Return whether a pool of threads has called the caller, so that the thread does something else when it pauses."""
    frame: FrameType | None = caller
    while frame and (
        frame.f_code.co_flags & _PAUSES
        or frame.f_globals.get("__name__") in ("contextlib", "concurrent.futures.thread", "threading")
    ):
        frame = frame.f_back
    return frame is None
