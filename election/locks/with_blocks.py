"""Tracks the `with` and `async with` blocks that currently hold a lock in this process.

This serves two purposes. A block may exit in a different thread than it was entered in, and must still find its own
term. And a thread that requests a lock it already holds must get an error instead of deadlocking.

Entering and leaving a block look only at the blocks of the same lock, however many others are open.
"""

import atexit
import contextvars
import gc
import inspect
import sys
import threading
from types import CodeType, FrameType, GeneratorType
from typing import NamedTuple, Protocol

from election.register import Register
from election.runtime.forks import ProcessLocal
from election.runtime.greenlets import in_event_loop
from election.term import LeaseTerm

_SUSPENDABLE_FLAGS = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class NamedLock(Protocol):
    """A `Lock`."""

    name: str


class Block(NamedTuple):
    """A `with` block that holds a lock."""

    lock: NamedLock
    term: LeaseTerm
    thread: int
    generator: tuple[int, CodeType] | None
    """The generator or coroutine that contains the block, if any: see `_suspendable_frame`."""
    via_exit_stack: bool
    """Whether the block was entered through an `ExitStack`."""

    def encloses_caller(self) -> bool:
        """Return whether the running code is inside this block, as opposed to having suspended it."""
        return self.thread == threading.get_ident() and self.term in _enclosing_terms()


_open_blocks: dict[LeaseTerm, Block] = {}
"""The open blocks of all threads."""

_by_name: dict[str, dict[LeaseTerm, Block]] = {}
"""The same blocks, by the name of their lock and of their lease. The two differ for a semaphore."""
_MUTEX_COUNT = 251
_mutexes = ProcessLocal(lambda: [threading.RLock() for _ in range(_MUTEX_COUNT)])
"""They guard `_by_name`, by the hash of the name. At a single one, thousands of holders could queue.

They are reentrant, because a signal handler or a finalizer may use a lock too.
"""


class _Nesting(NamedTuple):
    """A linked list of terms, innermost first. Their blocks may have ended, possibly in another context."""

    term: LeaseTerm
    outer: _Nesting | None
    depth: int


_innermost = contextvars.ContextVar[_Nesting | None]("election.locks.with_blocks", default=None)
"""The blocks that enclose the running code. A context variable, because web frameworks run many requests in one
thread."""


def begin(lock: NamedLock, term: LeaseTerm, caller: FrameType) -> None:
    """Register a block that `caller` has entered."""
    block = Block(lock, term, threading.get_ident(), _suspendable_frame(caller), _is_exit_stack(caller))
    _open_blocks[term] = block
    for name in {lock.name, term.name}:
        with _mutexes.get()[hash(name) % _MUTEX_COUNT]:
            _by_name.setdefault(name, {})[term] = block
    if not _is_called_by_a_pool(caller):  # the pool's next job would seem to be inside this block
        _innermost.set(_nested(term, _open_nesting()))


def end(term: LeaseTerm) -> None:
    """Unregister the block of `term`."""
    if block := _open_blocks.get(term):
        for name in {block.lock.name, term.name}:
            with _mutexes.get()[hash(name) % _MUTEX_COUNT]:
                namesakes = _by_name.get(name)
                if namesakes is not None:
                    namesakes.pop(term, None)
                    if not namesakes:
                        _by_name.pop(name, None)
        _open_blocks.pop(term, None)
    _innermost.set(_open_nesting())


def blocks_named(name: str) -> list[Block]:
    """Return the open blocks of the locks and leases with this name, oldest first."""
    return list(_by_name.get(name, {}).values())


def _nested(term: LeaseTerm, outer: _Nesting | None) -> _Nesting:
    return _Nesting(term, outer, outer.depth + 1 if outer else 1)


def _enclosing_terms() -> list[LeaseTerm]:
    terms = []
    nesting = _innermost.get()
    while nesting:
        terms.append(nesting.term)
        nesting = nesting.outer
    return terms


def _open_nesting() -> _Nesting | None:
    """Return `_innermost` without the ended blocks at its start, and without all of them once they are the majority."""
    nesting = _innermost.get()
    while nesting and nesting.term not in _open_blocks:
        nesting = nesting.outer
    if nesting and nesting.depth > 2 * len(_open_blocks):  # blocks have ended out of order
        nesting = None
        for term in reversed(list(filter(_open_blocks.get, _enclosing_terms()))):
            nesting = _nested(term, nesting)
    return nesting


def find_exiting_term(lock: NamedLock, caller: FrameType) -> LeaseTerm | None:
    """Return the term of the block that `caller` is exiting, or None if that is ambiguous.

    Several blocks may hold permits through one `Semaphore` object, so the right one has to be found:

    1. A generator or coroutine exits its own block, whichever thread resumes it.
    2. Other code exits this thread's innermost block, and a generator's block only as a last resort. An `ExitStack` may
       come from another thread, so it prefers `ExitStack` blocks, and a `with` statement prefers `with` blocks.
    3. Otherwise the block was entered in another thread. If the lock has only one block, that is it. If it has several,
       choose one that has lost its lease, because releasing that is harmless.
    """
    namesakes = _by_name.get(lock.name, {})
    if len(namesakes) == 1:  # most locks have one block, which needs no look at the caller
        match list(namesakes.values()):
            case [only] if only.lock is lock:
                return only.term
    generator = _suspendable_frame(caller)
    innermost = _innermost.get()
    nearest = innermost and _open_blocks.get(innermost.term)
    if nearest and nearest == Block(lock, nearest.term, threading.get_ident(), generator, _is_exit_stack(caller)):
        return nearest.term  # steps 1 and 2 would find it only among all of a semaphore's holders
    blocks = [block for block in blocks_named(lock.name) if block.lock is lock]
    if len(blocks) == 1:
        return blocks[0].term

    # 1. The calling generator's own block.
    own = [block for block in blocks if generator and block.generator == generator]
    if own:
        return own[-1].term

    # 2. This thread's innermost block.
    same_style = [block for block in blocks if block.via_exit_stack == _is_exit_stack(caller)]
    preferred = same_style or blocks
    enclosing = [block for block in preferred if block.encloses_caller()]
    outside_generators = [block for block in enclosing if not block.generator]
    if outside_generators:
        return outside_generators[-1].term
    if enclosing:
        return enclosing[-1].term

    # 3. Another thread's block.
    lost = [block for block in blocks if not block.term.valid]
    return lost[-1].term if lost else None


def would_wait_for_itself(register: Register, name: str) -> bool:
    """Return whether this thread holds the lease `name` in a block that cannot exit while the thread waits.

    A block that this thread entered may be suspended in a generator or a task. A thread pool can resume such a block
    on another thread, so waiting for it is not always a deadlock. It counts as one in three cases:

    - This is the main thread, or it runs an event loop. Such a thread is assumed to resume its own blocks.
    - The running code is inside the block.
    - The block's generator is running on this thread right now, although it entered the block in another context.
    """
    thread_id = threading.get_ident()
    bound_to_thread = thread_id == threading.main_thread().ident or in_event_loop()
    for block in blocks_named(name):
        if block.thread != thread_id:
            continue
        term = block.term
        holds_lease = (term.name, term.register) == (name, register) and term.valid
        if holds_lease and (bound_to_thread or block.encloses_caller() or _is_on_stack(block)):
            return True
    return False


def _is_on_stack(block: Block) -> bool:
    """Return whether the block's generator or coroutine is on this thread's call stack."""
    frame: FrameType | None = sys._getframe()
    while frame and (id(frame), frame.f_code) != block.generator:
        frame = frame.f_back
    return frame is not None


@atexit.register
def _close_generators() -> None:
    """Close the main thread's generators that are suspended in a block, so that they release their locks.

    The interpreter would close them later, but by then a dead thread may hold the store's connection lock.
    """
    thread_id = threading.get_ident()
    blocks = [block for block in list(_open_blocks.values()) if block.thread == thread_id]
    term_by_frame_id = {block.generator[0]: block.term for block in blocks if block.generator}
    if not term_by_frame_id:
        return
    for obj in gc.get_objects():  # a block has no reference to its generator: see `_suspendable_frame`
        if type(obj) is not GeneratorType:
            continue
        term = term_by_frame_id.get(id(obj.gi_frame))
        if term:
            obj.close()
            term.resign()


def _suspendable_frame(caller: FrameType) -> tuple[int, CodeType] | None:
    """Identify the calling generator or coroutine, looking through `contextlib`. Return None for other callers.

    The result is not the frame itself: that reference would stop an abandoned generator from being closed.
    """
    frame: FrameType | None = caller
    while frame and frame.f_globals.get("__name__") == "contextlib":
        frame = frame.f_back
    if frame and frame.f_code.co_flags & _SUSPENDABLE_FLAGS:
        return id(frame), frame.f_code
    return None


def _is_exit_stack(caller: FrameType) -> bool:
    return caller.f_globals.get("__name__") == "contextlib"


def _is_called_by_a_pool(caller: FrameType) -> bool:
    """Return whether a thread pool resumed `caller` directly, so that the thread moves on when it suspends.

    That is so if the whole stack consists of generators, coroutines, `contextlib` and the pool's own code. Any other
    frame is an ordinary function, which continues on this thread after the generator has suspended.
    """
    frame: FrameType | None = caller
    while frame:
        is_suspendable = frame.f_code.co_flags & _SUSPENDABLE_FLAGS
        is_plumbing = frame.f_globals.get("__name__") in ("contextlib", "concurrent.futures.thread", "threading")
        is_ordinary_function = not is_suspendable and not is_plumbing
        if is_ordinary_function:
            return False
        frame = frame.f_back
    return True
