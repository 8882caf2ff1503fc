"""Stores as another package would write them, on an SQLite file that is the path of the URL."""

import contextlib
import os
import sqlite3
import uuid
from pathlib import Path
from urllib.parse import urlsplit

from election import Cell, Register, StoreUnavailable


def install(folder: Path, package: str, entry_points: dict[str, str]) -> None:
    """Write the metadata of a distribution, which is installed wherever `folder` is on `sys.path`."""
    info = folder / f"{package}-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 1.0\n")
    lines = [f"{scheme} = {target}" for scheme, target in entry_points.items()]
    (info / "entry_points.txt").write_text("\n".join(["[politics.stores]", *lines]))


class Minimal(Register):
    """It is down if its directory is missing, and refuses the user `stranger`. Each query selects its own file."""

    def __init__(self, url):
        self.url = url
        self.pid = os.getpid()

    def execute(self, statement, *values):
        assert self.pid == os.getpid(), "used after a fork"
        parts = urlsplit(self.url)
        if parts.username == "stranger":
            raise StoreUnavailable(f"login refused for {parts.password}", permanent=True)
        if not Path(parts.path).parent.exists():
            raise OSError(f"no route to {self.url}")
        with contextlib.closing(sqlite3.connect(parts.path + parts.query, timeout=60)) as database, database:
            database.execute("CREATE TABLE IF NOT EXISTS cells (name PRIMARY KEY, data, version)")
            return database.execute(statement, values).fetchall() or database.total_changes

    def read(self, name):
        rows = self.execute("SELECT data, version FROM cells WHERE name = ?", name)
        return Cell(*rows[0]) if rows else None

    def swap(self, name, data, expected):
        version = uuid.uuid4().hex
        if expected is None:
            changed = self.execute("INSERT OR IGNORE INTO cells VALUES (?, ?, ?)", name, data, version)
        else:
            update = "UPDATE cells SET data = ?, version = ? WHERE name = ? AND version = ?"
            changed = self.execute(update, data, version, name, expected)
        return version if changed else None


class Removing(Minimal):
    def remove(self, cells):
        assert cells, "an empty batch"
        return sum(self.execute("DELETE FROM cells WHERE name = ? AND version = ?", *cell) for cell in cells)


class Complete(Removing):
    def names(self):
        return [name for (name,) in self.execute("SELECT name FROM cells") or ()]

    def generation(self, version):
        return "first"


ENTRY_POINTS = {
    "acme-2": f"{__name__}:Minimal",
    "removing": f"{__name__}:Removing",
    "complete": f"{__name__}:Complete",
}
