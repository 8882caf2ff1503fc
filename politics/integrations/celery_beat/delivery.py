"""Send one tick through the wrapped scheduler's `apply_entry`, which other libraries override or patch.

`apply_entry` calls `apply_async` for each message, and logs and drops its errors. To see those, `Delivery` stands in
for the scheduler's `apply_async` during the call. It does not see a message that is sent by other means.
"""

import contextlib
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

from election import LeadershipLost
from politics.integrations.celery_beat.broker import SendLater

Guard = Callable[["Delivery"], contextlib.AbstractContextManager[None]]
"""Surrounds the sending of each message. It ends the whole attempt by raising `SendLater` or `LeadershipLost`."""


class _Abort(BaseException):
    """Ends `apply_entry`, which would catch an `Exception`, log it with a stack and send its next message."""


class Delivery:
    """One attempt to send a tick, which may consist of any number of messages, such as one for each tenant.

    Args:
        scheduler: the Celery scheduler that holds the entry.
        producer: this beat's producer, whose connection has just been checked.
        tick: the time for the `politics_tick` header. See `BeatAgenda.tick_of`.
        guard: see `Guard`.
    """

    def __init__(self, scheduler: Any, producer: Any, tick: datetime, guard: Guard) -> None:
        self._scheduler = scheduler
        self._producer = producer
        self._tick = tick
        self._guard = guard
        self._apply_async = scheduler.apply_async  # not looked up at start-up: Sentry patches RedBeat's in `beat_init`
        self._aborted_by: BaseException | None = None
        self.sent = 0
        """How many messages `apply_async` has sent."""
        self.send_error: Exception | None = None
        """The last error of `apply_async` that did not end the attempt."""
        self.uncaught_error: Exception | None = None
        """The error that the scheduler has raised, which may also be `send_error`."""

    def run(self, entry: Any, *, use_apply_entry: bool) -> None:
        """Send the entry.

        Raises:
            SendLater, LeadershipLost: the guard has ended the attempt.
        """
        try:
            with self._standing_in(), self._copying_options(entry):
                if use_apply_entry:
                    self._scheduler.apply_entry(entry, producer=self._producer)
                else:
                    self._send_message(entry, producer=self._producer)
        except _Abort:
            pass
        except Exception as exc:  # noqa: BLE001 - plain beat would exit, but then so would each successor at this tick
            self.uncaught_error = exc
        if self._aborted_by:
            raise self._aborted_by

    def _send_message(self, entry: Any, producer: Any = None, advance: bool = False, **more: Any) -> Any:
        """Call the real `apply_async`. `advance` is ignored, because the caller of `run` advances the entry."""
        if self._aborted_by:  # a bare `except` has caught `_Abort`
            raise _Abort
        try:
            with self._guard(self), self._copying_options(entry):  # again, in case `apply_entry` replaced the headers
                if producer is self._producer:  # any other producer needs Celery's retries to reconnect
                    entry.options.setdefault("retry", False)
                result = self._apply_async(entry, producer=producer, advance=False, **more)
        except (SendLater, LeadershipLost) as exc:
            self._aborted_by = exc
            raise _Abort from exc
        except Exception as exc:
            self.send_error = exc
            raise
        self.sent += 1
        return result

    @contextlib.contextmanager
    def _standing_in(self) -> Iterator[None]:
        attributes = vars(self._scheduler)
        own = attributes.get("apply_async")  # None unless something has patched this instance
        attributes["apply_async"] = self._send_message
        try:
            yield
        finally:
            del attributes["apply_async"]
            if own is not None:
                attributes["apply_async"] = own

    @contextlib.contextmanager
    def _copying_options(self, entry: Any) -> Iterator[None]:
        """Add our header to copies of an entry's options and headers. Sentry and Celery write to both as well."""
        options = entry.options
        headers = {**(options.get("headers") or {}), "politics_tick": self._tick.isoformat()}
        entry.options = {**options, "headers": headers}
        try:
            yield
        finally:
            entry.options = options
