"""Pickles exceptions so that they keep their class for `Retry(on=)`, and their frames and causes for the log."""

import contextlib
import io
import pickle
from typing import Any

from politics.runtime.error_text import describe, message_of
from politics.runtime.stack import TracebackEntry, describe_traceback, rebuild_traceback


class PackedError:
    """An exception on its way to another process."""

    def __init__(self, error: BaseException) -> None:
        self._text = describe(error)
        buffer = io.BytesIO()
        with contextlib.suppress(Exception):  # `unpack` falls back to the text
            _ErrorPickler(buffer).dump(error)
        self._pickled = buffer.getvalue()

    def unpack(self) -> BaseException:
        """Return the exception, or a `RuntimeError` with its text if this process cannot import its class."""
        try:
            error: BaseException = pickle.loads(self._pickled)
        except Exception:  # noqa: BLE001
            return RuntimeError(self._text)
        return error


def portable(value: object) -> object:
    """Return the value if it survives pickling, and otherwise its `repr`."""
    try:
        pickle.loads(pickle.dumps(value))
    except Exception:  # noqa: BLE001
        return repr(value)
    return value


class _ErrorPickler(pickle.Pickler):
    def reducer_override(self, error: Any) -> Any:
        if not isinstance(error, BaseException):
            return NotImplemented
        frames = describe_traceback(error.__traceback__)
        links = {name: getattr(error, name) for name in ("__cause__", "__context__", "__suppress_context__")}
        constructor, arguments = _constructor_of(error)
        return constructor, arguments, (frames, links), None, None, _restore_links


def _constructor_of(error: BaseException) -> tuple[Any, tuple[Any, ...]]:
    """Many errors cannot be unpickled, because `__init__` does not take their `args`. Those bypass it."""
    arguments: tuple[object, ...]
    if isinstance(error, BaseExceptionGroup):
        arguments = (error.message, error.exceptions)
    else:
        with contextlib.suppress(Exception):
            pickled = pickle.dumps(error)
            copy = pickle.loads(pickled)
            if type(copy) is type(error) and message_of(copy) == message_of(error):
                return pickle.loads, (pickled,)
        arguments = tuple(map(portable, error.args))
    importable = next(cls for cls in type(error).__mro__ if issubclass(cls, BaseException) and portable(cls) is cls)
    attributes = {name: portable(value) for name, value in vars(error).items()}
    return _rebuild, (importable, arguments, attributes)


def _rebuild(cls: type[BaseException], arguments: tuple[object, ...], attributes: dict[str, object]) -> BaseException:
    error = cls.__new__(cls, *arguments)
    error.args = arguments
    vars(error).update(attributes)
    return error


def _restore_links(error: BaseException, state: tuple[list[TracebackEntry], dict[str, object]]) -> None:
    frames, links = state
    for name, value in links.items():
        setattr(error, name, value)
    error.__traceback__ = rebuild_traceback(frames)
