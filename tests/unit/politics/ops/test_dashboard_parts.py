"""What a browser is sent: all parts at first, and then those that have changed."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from politics.ops.dashboard import sources
from politics.ops.dashboard.parts import PageParts


def test_only_what_has_changed_is_sent() -> None:
    """With the time, and when each source looked, so that a browser knows how old all this is."""
    parts = PageParts()
    parts.publish("store", {"groups": ["a", "b"], "group a": 1, "group b": 1}, 10.0)
    parts.publish("jobs", {"queues": []}, 11.0)
    number, text = parts.since(0)
    told = json.loads(text)
    assert told["parts"] == {"store groups": ["a", "b"], "store group a": 1, "store group b": 1, "jobs queues": []}
    assert told["looked"] == {"store": 10.0, "jobs": 11.0}
    parts.publish("store", {"groups": ["a", "b"], "group a": 1, "group b": 2}, 12.0)
    number, text = parts.since(number)
    assert json.loads(text)["parts"] == {"store group b": 2}
    parts.publish("store", {"groups": ["a", "b"], "group a": 1, "group b": 2}, 13.0)
    assert parts.number == number, "nobody is woken for nothing"
    assert json.loads(parts.since(number)[1])["looked"]["store"] == 13.0


def test_what_a_source_tells_no_more_is_forgotten() -> None:
    """Of that source alone."""
    parts = PageParts()
    parts.publish("store", {"groups": ["a"], "group a": 1}, 10.0)
    parts.publish("jobs", {"queues": []}, 10.0)
    parts.publish("store", {"groups": []}, 11.0)
    assert json.loads(parts.since(0)[1])["parts"] == {"store groups": [], "jobs queues": []}


def test_a_database_that_answers_late_is_soon_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Counting jobs must not be all that it does; but nobody waits ten minutes to see that it is back."""
    seconds = iter((0.0, 0.5, 0.0, 30.0))
    monkeypatch.setattr(sources, "now", lambda: next(seconds))
    admin: Any = SimpleNamespace(stats=list)
    look = sources.jobs(PageParts(), admin)
    assert (look(), look()) == (10.0, sources.LONGEST)
