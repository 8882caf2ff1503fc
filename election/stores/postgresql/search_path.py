"""Makes sure that a connection uses the schema that its URL selects. Shared with the job queue.

The search path travels in libpq's `options`, which a pooler may reject or silently drop. Such a connection is used only
if it reaches the same table anyway. It is not redirected, because older releases behind that pooler use the other
table, and would elect a leader of their own there.
"""

import logging
import os
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from election.runtime.loggers import warn_once

log = logging.getLogger("election")

C = TypeVar("C")

_ASSIGNMENT = re.compile(r"(?<!\S)(?:-c\s*|--)(?i:search[_-]path)=((?:\\.|[^\s\\])*)")
"""`-c search_path=…` or `--search-path=…`. A backslash escapes a space."""


class SearchPath:
    """The search path that these libpq settings ask for, if any."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        options = settings.get("options", os.environ.get("PGOPTIONS", ""))
        self.value: str | None = None
        for assignment in _ASSIGNMENT.finditer(options):  # the last one counts
            self.value = re.sub(r"\\(.)", r"\1", assignment[1])
        self._other_options = _ASSIGNMENT.sub("", options).strip()
        self._was_rejected = False

    def connect(self, open_connection: Callable[[dict[str, str]], C]) -> C:
        """Call `open_connection` with the settings to override. They omit the search path if a pooler rejects it."""
        if not self._was_rejected:
            try:
                return open_connection({})
            except Exception as exc:
                if self.value is None or "unsupported startup parameter" not in str(exc):
                    raise
                self._was_rejected = True
        return open_connection({"options": self._other_options})

    def pin(self) -> list[str]:
        """Return the statements that set the search path for one transaction.

        A pooler gives each transaction any of its sessions, and their search paths differ after an `ALTER ROLE` or
        another client's `SET`.
        """
        if self.value is None:
            return []
        return [f"SELECT set_config('search_path', {_text(self.value)}, true)"]

    def find_problem(self, table: str, query: Callable[[list[str]], str]) -> str | None:
        """Return why a new connection must not be used for `table`, or None.

        Args:
            table: The table's name, without a schema.
            query: Runs statements as one transaction, and returns the single value of the last one.
        """
        if self.value is None:
            return None
        select_schema = (
            f"SELECT coalesce((SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('{table}')"
            "), quote_ident(current_schema()), '')"
        )
        actual = query([select_schema])
        wanted = query([*self.pin(), select_schema])
        select_existing = (
            f"SELECT coalesce(string_agg(relnamespace::regnamespace::text, ','), '') FROM pg_class "
            f"WHERE relname = '{table}'"
        )
        existing = query([select_existing]).split(",")
        if actual != wanted:
            return self._describe_mismatch(table, actual, wanted, existing)
        if wanted and wanted not in existing and "public" in existing:
            warn_once(
                log,
                f"the schema {wanted} has no {table} yet, but public has one. If this application has connected "
                "through a pooler that ignored the schema, its data is there: remove the schema from the URL to use it",
            )
        return None

    def _describe_mismatch(self, table: str, actual: str, wanted: str, existing: list[str]) -> str:
        problem = (
            f"the URL selects the schema {self.value}, but the connection uses {actual or 'none'}, "
            "as happens behind a pooler"
        )
        fix = f"connect directly, or run ALTER ROLE … SET search_path = {self.value} and restart the pooler"
        if not actual or actual not in existing:
            return f"{problem}. Either {fix}"
        if wanted in existing:
            return (
                f"{problem}. Both {actual}.{table} and {wanted}.{table} exist, so this application's data may be "
                f"split. Finish its jobs in {actual} with a URL that has no schema, stop all processes, then {fix}"
            )
        return (
            f"{problem}. {actual}.{table} exists, and may hold this application's data. To keep using it, remove the "
            "schema from the URL on all hosts. Otherwise stop all processes, move the politics_* tables with "
            f"ALTER TABLE … SET SCHEMA, then {fix}"
        )


def _text(value: str) -> str:
    """Return an SQL expression for `value`."""
    return f"convert_from(decode('{value.encode().hex()}', 'hex'), 'UTF8')"
