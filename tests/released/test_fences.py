"""A `FenceGuard` still rejects the tokens below the one that it has stored."""

import contextlib
import sqlite3
from pathlib import Path

import pytest

from election import (
    FenceGuard,
    StaleFence,
)
from tests.released import written_since


@written_since("0.1.0")
def test_fence_guard_rejects_tokens_below_the_stored_one(samples: Path) -> None:
    guard, largest = FenceGuard("ledger"), 1764000000000
    with contextlib.closing(sqlite3.connect(samples / "fences.db")) as connection:
        guard.prepare(connection)
        for fence in (largest - 1, largest, largest + 1):
            with pytest.raises(StaleFence) if fence < largest else contextlib.nullcontext():
                guard.check(connection, fence)
            with (
                pytest.raises(StaleFence) if fence < largest else contextlib.nullcontext(),
                guard.locked(samples, fence),
            ):
                pass
