"""Adds each group's run history to its row, for the screens of `politics status` and the dashboard."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from election import Register, StoreUnavailable
from election.admin.many_leases import group_by_server, read_many
from politics.ops.status.row import Row
from politics.worker.history.cell import LazyRuns, history_key


class _History(NamedTuple):
    encoded: bytes
    runs: LazyRuns


class RecentRuns:
    """Reads run histories in one batch per server, and decodes only those that have changed."""

    def __init__(self, register: Register) -> None:
        self._register = register
        self._known: dict[str, _History] = {}

    def add_to(self, rows: Sequence[Row]) -> list[Row]:
        """Return the rows with their `runs`, newest first. If a read fails, the previous runs are kept.

        Folded entries get none, because there may be thousands.
        """
        groups = [row.group for row in rows if row.has_record and not row.folded]
        self._known = {group: self._known[group] for group in groups if group in self._known}
        for server, names in group_by_server(self._register, groups):
            with contextlib.suppress(StoreUnavailable):  # the next poll of the leases reports it
                self._read(server, names)
        return [self._with_runs(row) for row in rows]

    def _with_runs(self, row: Row) -> Row:
        if row.group in self._known:
            return replace(row, runs=self._known[row.group].runs)
        return row

    def _read(self, server: Register, groups: list[str]) -> None:
        cells = read_many(server, [history_key(group) for group in groups])
        for group, cell in zip(groups, cells, strict=True):
            if cell is None:
                self._known.pop(group, None)
            elif group not in self._known or self._known[group].encoded != cell.data:
                self._known[group] = _History(cell.data, LazyRuns(cell.data))
