"""Lets a swap share one batch with the swaps of other threads.

A batch can fail because of any swap in it, such as one whose row is locked. So a swap joins one only if its caller
handles `BatchFailed`, by finding out what has happened and trying again alone. No swap is ever resent.

`Register.swap` has no argument for this, so the permission reaches the adapter in a context variable.
`stores/connections/combiner.py` forms the batches.
"""

import contextlib
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from election.errors import StoreUnavailable
from election.register import Register

_permission = ContextVar[tuple[int, Register | None]]("batching", default=(0, None))
"""The thread that is inside `swap_in_batch`, and its register. The ID exempts threads that inherit the context."""


class BatchFailed(StoreUnavailable):
    """A swap may have landed, or may land later. The cause may be another thread's swap in the same batch."""


def swap_in_batch(register: Register, name: str, data: bytes, expected: Any | None) -> Any | None:
    """Call `register.swap`, and allow that one swap to join a batch if many threads are using the store.

    Raises:
        BatchFailed: it was in a batch, and its outcome is unknown.
        StoreUnavailable: it was sent alone, and has failed.
    """
    previous = _permission.get()
    try:
        _permission.set((threading.get_ident(), register))
        return register.swap(name, data, expected)
    finally:
        _permission.set(previous)


def batching_register() -> Register | None:
    """Return the register that this thread has passed to `swap_in_batch`, or None outside of that call."""
    thread, register = _permission.get()
    return register if thread == threading.get_ident() else None


def repeat_if_batch_fails[T](step: Callable[..., T], *args: Any) -> T:
    """Return `step(*args, batched=True)`, or after `BatchFailed`, `step(*args, batched=False)`.

    `step` must build a new record each time, and cope with its first one landing at any moment.
    """
    with contextlib.suppress(BatchFailed):
        return step(*args, batched=True)
    return step(*args, batched=False)
