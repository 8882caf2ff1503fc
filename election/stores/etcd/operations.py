"""Builds and parses etcd gateway JSON, in which bytes are base64, numbers are strings and zero values are omitted."""

from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Any

Json = dict[str, Any]


def revision(response: Json) -> int:
    """Return the cluster revision in a response."""
    return int(response["header"]["revision"])


def base64(value: str | bytes) -> str:
    """Encode as base64, converting strings to UTF-8 first."""
    raw = value.encode() if isinstance(value, str) else value
    return b64encode(raw).decode()


def compare(key: str, *, value: bytes | None = None, mod: int = 0) -> Json:
    """Compare a key's value, or else its modification revision `mod`, which is 0 for a missing key."""
    if value is not None:
        return {"key": base64(key), "target": "VALUE", "result": "EQUAL", "value": base64(value)}
    return {"key": base64(key), "target": "MOD", "result": "EQUAL", "mod_revision": str(mod)}


def put(key: str, value: bytes) -> Json:
    """Write a key."""
    return {"request_put": {"key": base64(key), "value": base64(value)}}


def delete(key: str) -> Json:
    """Remove a key."""
    return {"request_delete_range": {"key": base64(key)}}


def key_range(key: str, *, keys_only: bool = False) -> Json:
    """Read a key."""
    return {"request_range": {"key": base64(key), "keys_only": keys_only}}


def key_page(low: bytes, high: bytes, limit: int) -> Json:
    """List the first `limit` keys with `low <= key < high`, without their values."""
    return {"request_range": {"key": base64(low), "range_end": base64(high), "limit": str(limit), "keys_only": True}}


def prefix_range(prefix: str) -> Json:
    """Return the range of all keys that start with `prefix`."""
    end = bytearray(prefix.encode())
    end[-1] += 1  # the first key that does not have the prefix
    return {"key": base64(prefix), "range_end": base64(bytes(end))}


def transaction(compare: Sequence[Json], success: Sequence[Json], failure: Sequence[Json] = ()) -> Json:
    """Build a nested transaction."""
    return {"request_txn": {"compare": list(compare), "success": list(success), "failure": list(failure)}}


def first_entry(response: Json) -> tuple[bytes, int] | None:
    """Return the value and `mod_revision` of the first key in a range response, or None if it is empty."""
    for entry in response.get("kvs", ()):
        return b64decode(entry.get("value", "")), int(entry["mod_revision"])
    return None
