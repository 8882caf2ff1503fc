"""How an error is shortened for the record."""

import pytest

from politics.worker.record.failures import first_line


@pytest.mark.parametrize(
    ("error", "kept"),
    [
        ("no such file\nin line 3", "no such file"),
        ("x" * 18, "x" * 18),
        ("see https://example.com/docs", "see https://…"),
        ("Jürgen fehlt heute", "Jürgen …"),
    ],
)
def test_truncated_error_ends_with_an_ellipsis(error: str, kept: str) -> None:
    """The limit is in bytes of JSON, where `ü` and `…` take six each."""
    assert first_line(error, 20) == first_line(kept, 20) == kept
