"""A store for `mongodb://host/database`. Install it with `pip install ./examples/mongodb`. See docs/custom-stores.md.

It omits `remembers`, because it cannot tell that a document was deleted. Each new name therefore waits one lease.
It omits `generation`, so restoring a backup can elect two leaders unless you stop every process first.
For a replica set, add `?replicaSet=NAME`. Otherwise a deposed primary can serve stale reads.
A `mongodb+srv://` URL needs no such option, and must lead to a replica set or a sharded cluster.
"""

import contextlib
import uuid
from collections.abc import Generator, Sequence
from typing import Any

from pymongo import MongoClient
from pymongo.collection import Collection
from pymongo.errors import ConfigurationError, DuplicateKeyError, InvalidName, OperationFailure
from pymongo.read_concern import ReadConcern

from election import Cell, Register, StoreUnavailable

UNAUTHORIZED = 13
AUTHENTICATION_FAILED = 18


def connect(url: str) -> Register:
    """Return the store, without connecting to it. Raises ValueError for a bad URL."""
    try:
        return MongoRegister(url)
    except (ConfigurationError, InvalidName) as exc:
        raise ValueError(f"{exc} (expected mongodb://host/database)") from exc


def open_collection(url: str) -> Collection[dict[str, Any]]:
    client: MongoClient[dict[str, Any]] = MongoClient(
        url,
        connect=False,
        timeoutMS=2000,
        connectTimeoutMS=2000,  # also limits the DNS lookups of mongodb+srv://
        retryReads=False,
        retryWrites=False,
        readPreference="primary",
        w="majority",  # with the journal, an acknowledged write survives a failover or a crash
        journal=True,
    )
    # With mongodb+srv://, the replica set's name is in DNS, which pymongo reads only at the first request.
    is_replicated = url.startswith("mongodb+srv://") or client.options.replica_set_name
    level = "linearizable" if is_replicated else "majority"
    return client.get_default_database().get_collection("politics_cells", read_concern=ReadConcern(level))


@contextlib.contextmanager
def permanent_refusals() -> Generator[None]:
    """Report a refused login or a missing permission as permanent. Any other exception counts as an outage."""
    try:
        yield
    except OperationFailure as exc:
        if exc.code in (UNAUTHORIZED, AUTHENTICATION_FAILED):
            raise StoreUnavailable(f"Check the MongoDB user, password and roles: {exc}", permanent=True) from exc
        raise


class MongoRegister(Register):
    """Keeps each cell in one document, which MongoDB updates atomically."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._cells = open_collection(url)

    @permanent_refusals()
    def read(self, name: str) -> Cell | None:
        document = self._cells.find_one({"_id": name})
        return Cell(document["data"], document["version"]) if document else None

    @permanent_refusals()
    def swap(self, name: str, data: bytes, expected: str | None) -> str | None:
        version = uuid.uuid4().hex
        document = {"_id": name, "data": data, "version": version}
        if expected is not None:
            result = self._cells.replace_one({"_id": name, "version": expected}, document)
            return version if result.matched_count else None
        try:
            self._cells.insert_one(document)
        except DuplicateKeyError:
            return None
        return version

    @permanent_refusals()
    def names(self) -> list[str]:
        return [document["_id"] for document in self._cells.find({}, ["_id"])]

    @permanent_refusals()
    def remove(self, cells: Sequence[tuple[str, str]]) -> int:
        return sum(self._cells.delete_one({"_id": name, "version": version}).deleted_count for name, version in cells)

    def close(self) -> None:
        client = self._cells.database.client
        self._cells = open_collection(self._url)  # a closed MongoClient cannot be used again
        client.close()
