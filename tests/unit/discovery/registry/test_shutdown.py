"""How long a closing registry drains. `test_registry_closing.py` closes real ones."""

import math
from types import SimpleNamespace

import pytest

from discovery.registry import shutdown
from discovery.registry.shutdown import DRAIN_POLL_SECONDS, WITHDRAWAL_DELAY_SECONDS


@pytest.mark.parametrize(
    ("connected", "call_ends_at", "grace", "expected_seconds"),
    [
        pytest.param(False, 0, 10, 0, id="no client"),
        pytest.param(True, 0, 10, WITHDRAWAL_DELAY_SECONDS, id="an idle client may be about to call"),
        pytest.param(True, 0, 0.1, 0.1, id="the grace is shorter than the withdrawal delay"),
        pytest.param(True, 3, 10, 3, id="a running call"),
        pytest.param(True, math.inf, 10, 10, id="a call that outlasts the grace"),
    ],
)
def test_length_of_the_drain(monkeypatch, connected, call_ends_at, grace, expected_seconds):
    sleeps = []
    monkeypatch.setattr(shutdown, "time", SimpleNamespace(sleep=sleeps.append))
    monkeypatch.setattr(shutdown, "uptime", lambda: sum(sleeps))
    server = SimpleNamespace(connected=connected, _other_calls=lambda: 1 if sum(sleeps) < call_ends_at else 0)

    shutdown.drain_calls(server, grace, is_interrupted=lambda: False)

    assert sum(sleeps) == pytest.approx(expected_seconds, abs=2 * DRAIN_POLL_SECONDS)
