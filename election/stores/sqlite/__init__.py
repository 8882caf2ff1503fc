"""The SQLite store, for the processes of one host. Start at `register.py`."""

from election.stores.sqlite.register import SQLiteRegister, connect

__all__ = ["SQLiteRegister", "connect"]
