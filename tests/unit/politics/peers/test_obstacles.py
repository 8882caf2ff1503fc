"""What a member announces when it cannot lead."""

import logging
import uuid

from election.observation import Observation
from politics import TokenWorker
from politics.peers.obstacles import CONFIRM_SECONDS, Obstacles, ObstacleTracker, parse_obstacles
from politics.peers.peer import obstacles_of
from tests.support.waiting import until

FINE = Observation(None)
DOWN = Observation(None, store_down=True)
STUCK = Observation(None, stuck=True)


def announced(leases):
    tracker = ObstacleTracker()
    assert tracker.check(leases, 0) == Obstacles()
    return tracker.check(leases, CONFIRM_SECONDS).properties()


def test_outage_must_last_and_ends_at_once():
    tracker = ObstacleTracker()
    polls = {0: None, 10: DOWN, 14: FINE, 15: DOWN, 19: DOWN, 20: DOWN, 21: FINE}
    assert [now for now, seen in polls.items() if tracker.check({"a": seen}, now).store_down] == [20]


def test_store_is_down_only_if_no_lease_is_reachable():
    assert parse_obstacles(announced({"a": DOWN, "b": DOWN})).store_down
    assert announced({"a": DOWN, "b": FINE}) == announced({}) == {}


def test_stuck_jobs_are_told_apart_and_fit_in_a_txt_string():
    obstacles = parse_obstacles(announced({"shop/bill": STUCK, "shop/mail": FINE}))
    assert obstacles.is_stuck_in("shop/bill")
    assert not obstacles.is_stuck_in("shop/mail")
    assert len(announced({f"shop/{number}": STUCK for number in range(100)})["stuck"]) < 240


def test_worker_announces_and_logs_that_it_is_not_eligible(memcached, monkeypatch, caplog):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.2")
    caplog.set_level(logging.INFO, "politics")
    group = uuid.uuid4().hex

    class Mailer(TokenWorker):
        answer = staticmethod(lambda: True)

        def eligible(self):
            return self.answer()

        def perform(self):
            pass

    options = {"group": group, "store": f"{memcached.url}?timeout=5", "schedule": "0 3 1 1 *", "lease_ttl": 1}
    with Mailer(**options) as observer, Mailer(**options) as worker:
        for answer, expected in [(bool, True), (lambda: True, False), (lambda: 1 / 0, True)]:
            worker.answer = answer
            until(lambda: [obstacles_of(peer).ineligible for peer in observer.peers()] == [expected])  # noqa: B023
    assert any(group in record.message and "returns False" in record.message for record in caplog.records)
