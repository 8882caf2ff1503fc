"""Metrics computed from events, and the HTTP endpoints."""

import math
import re
import socket
import urllib.request
from typing import Any

import pytest
from prometheus_client import REGISTRY, Gauge

from election import Event
from election.events import EventKind
from politics.monitoring.metrics import MetricFamilies, Metrics, serve
from politics.monitoring.workers import update_metrics
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE


class GroupMetrics:
    """One group's metrics on a fake clock."""

    def __init__(self) -> None:
        self.time = 1000.0
        self.metrics = Metrics("pork", now=lambda: self.time, wall=lambda: self.time + 1e9)

    def see(self, kind: EventKind, **fields: Any) -> None:
        self.metrics.see(Event(kind, "pork", **fields))

    def __getitem__(self, name: str) -> float | None:
        """Return a sample's current value. `name` may end in a result label, as in `slots_total:done`."""
        name, _, result = name.partition(":")
        labels = {"group": "pork"} | ({"result": result} if result else {})
        return self.metrics.registry.get_sample_value(f"politics_{name}", labels)


@pytest.fixture
def group() -> GroupMetrics:
    return GroupMetrics()


def test_a_source_counts_only_the_results_of_its_own_entries() -> None:
    families = MetricFamilies()
    for name in ("shop/report/_source", "shop/report/summary"):
        Metrics(name, families)
    for name in ("shop/report/7", "shop/report/eu/8", "shop/report/summary", "shop/other/9"):
        update_metrics(families.groups, Event(EventKind.ELECTED, name, fence=7, until=math.inf))
        update_metrics(families.groups, Event(EventKind.SLOT_FAILED, name, seconds=1.0))
    value = families.registry.get_sample_value
    assert value("politics_slots_total", {"group": "shop/report/_source", "result": "failed"}) == 2
    assert value("politics_slots_total", {"group": "shop/report/summary", "result": "failed"}) == 1
    assert value("politics_is_leader", {"group": "shop/report/_source"}) == 0


def test_leadership_expires_without_an_event(group: GroupMetrics) -> None:
    group.see(EventKind.ELECTED, fence=7, until=1009.9, takeover=True)
    assert (group["is_leader"], group["fence"], group["terms_total"], group["takeovers_total"]) == (1, 7, 1, 1)
    group.time = 1003.0
    group.see(EventKind.RENEWED, fence=7, until=1012.9, seconds=0.002)
    assert group["lease_remaining_seconds"] == pytest.approx(9.9)
    assert group["renewal_seconds_count"] == 1
    assert group["renewal_seconds_sum"] == 0.002
    assert group["leaderless_seconds"] == 0
    group.time = 1015.0
    assert (group["is_leader"], group["lease_remaining_seconds"]) == (0, 0)
    assert group["leaderless_seconds"] == pytest.approx(2.1)


def test_leaderless_seconds_counts_until_a_leader_is_seen(group: GroupMetrics) -> None:
    group.time = 1005.0
    assert group["leaderless_seconds"] == 5
    group.see(EventKind.LED, fence=3)
    assert (group["leaderless_seconds"], group["fence"], group["is_leader"]) == (0, 3, 0)
    group.see(EventKind.LEADERLESS)
    group.time = 1007.0
    group.see(EventKind.STORE_SILENT, reason="down")
    group.time = 1008.0
    assert group["leaderless_seconds"] == 3
    group.see(EventKind.ELECTED, fence=4, until=1017.0)
    group.time = 1010.0
    group.see(EventKind.ENDED, fence=4)
    assert group["is_leader"] == 0
    group.time = 1012.0
    assert group["leaderless_seconds"] == 2
    assert (group["terms_total"], group["takeovers_total"]) == (1, 0)


def test_slots_and_failed_renewals_are_counted(group: GroupMetrics) -> None:
    for kind in (
        EventKind.SLOT_STARTED,
        EventKind.SLOT_DONE,
        EventKind.SLOT_DONE,
        EventKind.SLOT_FAILED,
        EventKind.SLOT_INTERRUPTED,
    ):
        group.see(kind, slot=1)
    group.see(EventKind.SLOTS_SKIPPED, slot=9, count=7)
    group.see(EventKind.SLOTS_SKIPPED, tick="2026-11-24T03:00:00Z", count=None, reason="too many to count")
    group.see(EventKind.RENEWAL_FAILED, reason="down")
    found = {result: group[f"slots_total:{result}"] for result in ("done", "failed", "interrupted", "skipped")}
    assert found == {"done": 2, "failed": 1, "interrupted": 1, "skipped": 8}
    assert group["renewals_failed_total"] == 1


def test_last_success_timestamp_and_slot_durations(group: GroupMetrics) -> None:
    assert group["last_slot_done_timestamp_seconds"] == 0
    group.see(EventKind.SLOT_DONE, slot=1, seconds=2.0)
    group.time = 1100.0
    group.see(EventKind.SLOT_FAILED, slot=2, seconds=70.0)
    group.see(EventKind.SLOT_DONE, slot=3, seconds=4.0)
    group.time = 1200.0
    group.see(EventKind.SLOT_INTERRUPTED, slot=4, seconds=1.0)
    assert group["last_slot_done_timestamp_seconds"] == 1e9 + 1100.0
    assert (group["slot_seconds_count:done"], group["slot_seconds_sum:done"]) == (2, 6.0)
    assert (group["slot_seconds_sum:failed"], group["slot_seconds_sum:interrupted"]) == (70.0, 1.0)


def test_several_groups_share_one_registry() -> None:
    families = MetricFamilies()
    first, second = Metrics("pork", families), Metrics("beans", families)
    first.see(Event(EventKind.ELECTED, "pork", fence=7, until=1e12))
    assert first.registry is second.registry
    values = [families.registry.get_sample_value("politics_is_leader", {"group": g}) for g in ("pork", "beans")]
    assert values == [1, 0]


def test_hung_job_is_visible_while_it_runs(group: GroupMetrics) -> None:
    assert group["slot_running_seconds"] == 0
    group.see(EventKind.SLOT_STARTED, slot=1)
    group.time += 70
    assert (group["slot_running_seconds"], group["slot_overdue"]) == (70, 0)
    group.see(EventKind.SLOT_OVERDUE, slot=1, seconds=70.0)
    assert group["slot_overdue"] == 1
    group.see(EventKind.SLOT_INTERRUPTED, slot=1, seconds=70.0)
    assert (group["slot_running_seconds"], group["slot_overdue"]) == (0, 0)


@pytest.mark.parametrize("version", ["1.0", "1.1"])
@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
def test_health_checks_accept_any_method_version_and_query(method: str, version: str) -> None:
    def request(path: str) -> tuple[int, bytes]:
        with socket.create_connection(("127.0.0.1", port), timeout=DEADLINE) as client:
            client.sendall(f"{method} {path} HTTP/{version}\r\nConnection: close\r\n\r\n".encode())
            head, _, body = client.makefile("rb").read().partition(b"\r\n\r\n")
            return int(head.split()[1]), body

    leader, standby = Metrics("why? me", families := MetricFamilies()), Metrics("mailer", families)
    leader.see(Event(EventKind.ELECTED, leader.group, fence=7, until=1e12))
    alive = [True]
    with serve([leader, standby], "127.0.0.1", 0, lambda: alive[0]) as port:
        assert (
            request("/leader?from=a-balancer")[0]
            == request("/leader/why%3F%20me?x")[0]
            == request("/leader/why?%20me")[0]
            == 200
        )
        assert request("/leader/mailer?x=1") == (503, b"" if method == "HEAD" else b"standing by\n")
        assert [request(path)[0] for path in ("/", "/?x", "/healthz?x", "/metrics?x", "/nonsense")] == [200] * 4 + [404]
        alive[0] = False
        assert request("/")[0] == request("/healthz")[0] == 503


def test_store_is_reachable_from_its_first_response_until_it_fails() -> None:
    metrics = Metrics("mailer")
    assert not metrics.store_reachable
    for kind, reachable in [
        (EventKind.LEADERLESS, True),
        (EventKind.STORE_SILENT, False),
        (EventKind.LED, False),  # reads succeed, but writes may still fail
        (EventKind.STORE_ANSWERS, True),
        (EventKind.RENEWAL_FAILED, False),
        (EventKind.RENEWED, True),
    ]:
        metrics.see(Event(kind, "mailer"))
        assert metrics.store_reachable is reachable, kind


@pytest.mark.parametrize("file", ["deploy/alerts.yaml", "docs/monitoring-reference.md"])
def test_alerts_refer_to_existing_metrics(file: str) -> None:
    known = {"politics_jobs_total", "politics_job_seconds", "politics_job_worker_ready"}  # from `JobMetrics`
    for family in Metrics("pork").registry.collect():
        known |= {family.name, *(sample.name for sample in family.samples)}
    named = set(re.findall(r"\bpolitics_[a-z_]+(?![a-z_/.])", (ROOT / file).read_text()))
    assert "politics_is_leader" in named
    other_identifiers = {"politics_store", "politics_groups", "politics_mailer"}
    assert named - known <= other_identifiers


def test_collector_that_raises_leaves_our_metrics_and_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    def scrape() -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=DEADLINE) as response:
            return str(response.read().decode())

    gauge = Gauge("shop_open_orders", "Open orders")
    try:
        with serve([Metrics("mailer")], "127.0.0.1", 0, lambda: True) as port:
            gauge.set_function(lambda: 1 / 0)
            assert all("politics_is_leader{" in scrape() for _ in range(2))
            gauge.set_function(lambda: 7)
            assert "shop_open_orders 7" in scrape()
    finally:
        REGISTRY.unregister(gauge)
    assert len([message for message in caplog.messages if "ZeroDivisionError" in message]) == 1
