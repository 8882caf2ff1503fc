"""What all of our signal handlers share."""

import contextlib
import signal
import sys
from collections.abc import Callable, Iterable
from types import TracebackType

from election.runtime.callables import is_raised_in

DUPLICATE_SIGNAL_SECONDS = 1.0
"""The same signal within this time counts once, because a service manager and `uv run` may both send it."""


def handlers_of(numbers: Iterable[int]) -> list[Callable[..., object]]:
    """Return the Python functions that handle these signals."""
    return [handler for handler in map(signal.getsignal, numbers) if callable(handler)]


def is_from_signal_handler(error: BaseException) -> bool:
    """Return whether an installed signal handler has raised the error, inside whatever code it interrupted."""
    return is_raised_in(error, handlers_of(signal.valid_signals()))


class suppress_failure(contextlib.suppress):  # noqa: N801 - it stands in for `contextlib.suppress`
    """Like `contextlib.suppress`, but a signal handler's exception passes, such as a `TimeoutError` among `OSError`s.

    So does one that has caused the error, as when `Thread.start` is interrupted and raises `RuntimeError` instead.
    """

    def __enter__(self) -> None:
        self._callers_error = sys.exception()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        callers_error = self._callers_error
        self._callers_error = None
        if error is None or is_from_signal_handler(error):
            return False
        cause = error.__context__
        if cause is not None and cause is not callers_error and is_from_signal_handler(cause):
            raise cause from None
        return super().__exit__(kind, error, traceback)
