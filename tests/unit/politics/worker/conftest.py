"""Fixtures for the worker's tests."""

import logging

import pytest


@pytest.fixture
def logged(own_log):
    """Return a function that lists the workers' log records for one kind of event, at any level."""
    own_log.set_level(logging.DEBUG, "politics")
    return lambda kind: [
        record for record in own_log.records if record.name == "politics" and getattr(record, "event", "") == kind
    ]
