"""Assertions on log output."""

import contextlib
import logging
import re
from collections.abc import Iterator

import pytest


@contextlib.contextmanager
def logs_warning(caplog: pytest.LogCaptureFixture, pattern: str) -> Iterator[None]:
    """Assert that the block logs a warning that matches `pattern`."""
    caplog.clear()
    yield
    messages = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert any(re.search(pattern, message) for message in messages), messages
