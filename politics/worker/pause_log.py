"""`PauseLog`: says in the log when an operator has paused or resumed a job."""

from collections.abc import Mapping
from typing import Any

from election.record import PAUSED, Record, State
from election.register import Register
from election.stores.descriptions import store_options_of
from election.values.commands import suggest
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")


class PauseLog:
    """Logs each pause and each resume of one lease once. Not thread-safe."""

    def __init__(self, name: str, store: Register) -> None:
        self._name = name
        self._store = store
        self._paused = False

    def report(self, orders: Mapping[str, Any]) -> None:
        """Log what has changed in the orders that a leader has read."""
        paused = bool(orders.get(PAUSED))
        if paused and not self._paused:
            resume = suggest("resume", self._name, where=store_options_of(self._store))
            log.info("%s: paused by an operator; scheduled runs are skipped until `%s`", self._name, resume)
        elif self._paused and not paused:
            log.info("%s: resumed by an operator", self._name)
        self._paused = paused

    def observe(self, record: Record | None) -> None:
        """Follow the record that a standby has read. Log a change only if there is no leader to do so."""
        if record is None or record.state is State.VACANT:  # a lost pause is about to be restored
            return
        if record.state is State.HELD:
            self._paused = bool(record.orders.get(PAUSED))
        else:
            self.report(record.orders)
