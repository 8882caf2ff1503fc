"""Incremental updates of the dashboard's data."""

import contextlib
import json
import urllib.request
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from politics import TokenWorker
from politics.jobs import Queue
from politics.jobs.admin import JobAdmin
from politics.jobs.databases.database import Database
from politics.ops.dashboard import sources
from politics.ops.dashboard.actions import Actions
from politics.ops.dashboard.app import Dashboard
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.server import serving
from tests.support.waiting import DEADLINE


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


def test_incident_ends_when_its_queue_is_no_longer_listed(tmp_path: Path) -> None:
    def queues_with_problems() -> list[str]:
        poll()
        return [incident["about"] for incident in json.loads(parts.since(0)[1])["parts"]["jobs wrong"]]

    parts = PageParts()
    url = f"sqlite:///{tmp_path}/jobs.db"
    with contextlib.closing(Queue(url, "invoices")) as queue, contextlib.closing(Database(url)) as database:
        admin = JobAdmin(database)
        queue.put({"order": 7})
        poll = sources.job_poller(parts, admin)
        admin.pause("invoices", True)
        admin.pause("letters", True)
        assert queues_with_problems() == ["invoices", "letters"]
        admin.pause("letters", False)
        assert queues_with_problems() == ["invoices"]


def test_retry_clears_the_alarm_although_a_canceled_job_stays_dead(tmp_path: Path) -> None:
    def shown() -> tuple[list[str], list[int], int]:
        poll()
        page = json.loads(parts.since(0)[1])["parts"]
        alarms = [incident["text"] for incident in page["jobs wrong"]]
        return alarms, [letter["job"] for letter in page["jobs letters"]], page["jobs queues"][0]["dead"]

    parts = PageParts()
    url = f"sqlite:///{tmp_path}/jobs.db"
    with Queue(url, "letters", retries=0) as queue, contextlib.closing(Database(url)) as database:
        admin = JobAdmin(database)
        poll = sources.job_poller(parts, admin)
        queue.put("Ann")
        job = queue.claim(DEADLINE)
        assert job
        with job:
            raise ValueError("no stamps")
        queue.put("Bob")
        assert admin.cancel(2)
        assert shown() == (["1 job failed permanently."], [1], 2)
        Actions(None, admin).do("retry jobs", "letters")
        assert shown() == ([], [], 1)


def test_history_has_an_error_that_is_not_utf_8(
    fake_clock: Any, fake_store: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("CRITICAL", "politics")  # pytest-xdist cannot encode the error either

    def load() -> None:
        name = b"M\xfcller.csv".decode(errors="surrogateescape")  # as `os.listdir` returns it
        raise ValueError(f"{name} has no header")

    worker = TokenWorker(group="loader")
    worker.start(load)
    fake_clock.advance(1)
    worker.stop()
    with (
        serving(Dashboard(PageParts(), register=fake_store.link()), "127.0.0.1", 0) as port,
        urllib.request.urlopen(f"http://127.0.0.1:{port}/history?name=loader", timeout=DEADLINE) as response,
    ):
        (run,) = json.load(response)
    assert "has no header" in run["error"]
    assert run["label"] == "failed"
