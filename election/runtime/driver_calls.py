"""Cleans up the errors that pass through a store's driver."""

import sys
import traceback

from election.runtime.signals import is_from_signal_handler


class DriverCall:
    """A context manager for code that calls a driver, or takes a password apart. If the block raises:

    - The variables of the functions that it has called are deleted, in the error and in its causes. Any of them may
      hold the password, and error trackers report them all. The tracebacks keep their lines. The function that
      contains the block is still running, so it keeps its variables.
    - If a signal handler's exception has caused the error, that exception is raised instead. A driver takes a
      `TimeoutError` for its own, and we would retry it as an outage.

    An exception that the caller was already handling is left alone. One instance serves one block at a time.
    """

    _callers_error: BaseException | None = None

    def __enter__(self) -> None:
        self._callers_error = sys.exception()

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        callers_error = self._callers_error
        self._callers_error = None
        if error is None:
            return
        errors = _with_causes(error, stop_at=callers_error)
        for each in errors:
            traceback.clear_frames(each.__traceback__)
        if not is_from_signal_handler(error):
            for interruption in filter(is_from_signal_handler, errors):
                raise interruption from None


def _with_causes(error: BaseException, stop_at: BaseException | None) -> list[BaseException]:
    """Return the error and those that it is chained to, without `stop_at` and what lies behind it."""
    found = dict[int, BaseException]()  # by `id`, because an exception may be unhashable
    pending: list[BaseException | None] = [error]
    while pending:
        each = pending.pop()
        if each is not None and each is not stop_at and id(each) not in found:
            found[id(each)] = each
            pending += [each.__cause__, each.__context__]
    return list(found.values())
