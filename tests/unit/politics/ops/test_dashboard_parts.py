"""Incremental updates of the dashboard's data."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from politics.ops.dashboard import sources
from politics.ops.dashboard.parts import PageParts


def test_only_changed_parts_are_sent() -> None:
    parts = PageParts()
    parts.publish("store", {"groups": ["a", "b"], "group a": 1, "group b": 1}, 10.0)
    parts.publish("jobs", {"queues": []}, 11.0)
    version, text = parts.since(0)
    message = json.loads(text)
    assert message["parts"] == {"store groups": ["a", "b"], "store group a": 1, "store group b": 1, "jobs queues": []}
    assert message["looked"] == {"store": 10.0, "jobs": 11.0}
    parts.publish("store", {"groups": ["a", "b"], "group a": 1, "group b": 2}, 12.0)
    version, text = parts.since(version)
    assert json.loads(text)["parts"] == {"store group b": 2}
    parts.publish("store", {"groups": ["a", "b"], "group a": 1, "group b": 2}, 13.0)
    assert parts.version == version, "an unchanged poll does not wake the streams"
    assert json.loads(parts.since(version)[1])["looked"]["store"] == 13.0


def test_publishing_replaces_only_the_parts_of_that_source() -> None:
    parts = PageParts()
    parts.publish("store", {"groups": ["a"], "group a": 1}, 10.0)
    parts.publish("jobs", {"queues": []}, 10.0)
    parts.publish("store", {"groups": []}, 11.0)
    assert json.loads(parts.since(0)[1])["parts"] == {"store groups": [], "jobs queues": []}


def test_slow_database_is_polled_less_often_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    seconds = iter((0.0, 0.5, 0.0, 30.0))
    monkeypatch.setattr(sources, "now", lambda: next(seconds))
    admin: Any = SimpleNamespace(stats=list)
    poll = sources.job_poller(PageParts(), admin)
    assert (poll(), poll()) == (10.0, sources.MAX_POLL_SECONDS)
