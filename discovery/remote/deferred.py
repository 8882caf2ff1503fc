"""Answers that a served method gives later: one answer as a `Pending`, many as a `Stream`."""

import abc
from typing import Any

__all__ = ["Later", "Pending", "Stream"]


class Later:
    """The base of `Pending` and `Stream`. It is not abstract, because that would make `isinstance` slow."""


class Pending(Later, abc.ABC):
    """Return this from a served method if the caller may go away before the answer is there.

    The server calls `wait` on the thread that serves this caller, and `cancel` from another thread if the caller goes
    away meanwhile. If `held` is True, the server waits until the caller has confirmed that it has the answer, and then
    calls `confirm`. If the connection breaks before, it calls `put_back`.
    """

    held = True
    ready = False  # True: `wait` returns at once

    @abc.abstractmethod
    def wait(self) -> Any:
        """Block until there is an answer. Return or raise it."""

    @abc.abstractmethod
    def cancel(self) -> None:
        """Let `wait` raise any error. Do nothing if it has returned. This must not block."""

    def confirm(self) -> None:
        """Finish: the caller has the answer."""

    def put_back(self) -> None:
        """Take the answer back: the caller has not confirmed it, and may or may not have it. Do nothing without one."""


class Stream(Later, abc.ABC):
    """Return this from a served method that has many answers. The caller fetches them batch by batch.

    They are fetched and not pushed, so a slow caller delays nobody, and only the stream has to limit what waits.
    """

    delays_shutdown = True
    """Whether a graceful shutdown waits for this stream to finish."""

    left = False
    """Whether the caller closed the connection; the system also does that for a process that dies. The server sets this
    before its last `cancel`. If it is False then, the network may have failed, and the caller may live."""

    @abc.abstractmethod
    def next_batch(self) -> list[Any] | None:
        """Block until there is an answer. Return all that there are, or None at the end."""

    @abc.abstractmethod
    def cancel(self) -> None:
        """End the stream: let `next_batch` return None, and free resources.

        This may be called from any thread, and twice. It must not block.
        """
