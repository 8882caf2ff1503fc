"""The sender's doorbell and the modules around it, on simulated threads."""

import contextlib
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from election.stores.connections import batches, combiner
from tests.simulation.threads import Event, Threading, Time, world


class Doorbell:
    """A stand-in for the library's. A simulated socket has `is_readable`, and calls `on_data`."""

    def __init__(self) -> None:
        self._rung = Event()
        self._is_listening = False

    def ring(self) -> None:
        if self._is_listening:
            self._rung.set()

    def open(self) -> bool:
        return True

    def listen(self) -> None:
        self._is_listening = True

    def wait(self, seconds: float, connection: Any = None) -> bool:
        if connection:
            connection.on_data = self._rung.set
        if seconds and not (connection and connection.is_readable):
            # With a rounding error, the caller would wait again without any time passing.
            self._rung.wait(seconds / world().current_process().rate + 1e-6)
        self._rung = Event()
        self._is_listening = False
        return bool(connection and connection.is_readable)

    def close(self) -> None:
        """It has no descriptors."""


@contextlib.contextmanager
def simulated_sender() -> Iterator[None]:
    """Let the combiners that are created during the block run in the world."""
    with (
        patch.multiple(combiner, threading=Threading(), time=Time(), Doorbell=Doorbell),
        patch.multiple(batches, threading=Threading(), time=Time()),
    ):
        yield
