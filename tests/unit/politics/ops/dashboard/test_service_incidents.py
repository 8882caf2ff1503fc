"""A service with unhealthy providers is one incident."""

import pytest

from politics.ops.dashboard.service_incidents import ServiceIncidents
from politics.ops.status.incidents import HOUR
from tests.support.overview import NOON

URL = "distributed://office/Prices"


def replay(*polls):
    """Feed (seconds after noon, each provider's reason or None) polls to a new instance, and return its JSON."""
    incidents = ServiceIncidents()
    for after, reasons in [(0, []), *polls]:
        incidents.update([{"url": URL, "unhealthy": reason} for reason in reasons], NOON + after)
    return incidents.to_json(NOON + polls[-1][0])


@pytest.mark.parametrize(
    ("reasons", "count"), [(["down"], "only"), (["down", "down", "down"], "All 3"), ([None, "down"], "1 of 2")]
)
def test_providers_share_one_incident(reasons, count):
    (incident,) = replay((1, reasons), (5, reasons))["wrong"]
    assert (incident["about"], count in incident["text"], "down" in incident["text"]) == (URL, True, True)


def test_slow_start_is_no_incident_and_no_all_clear():
    assert replay((1, ["starting"])) == {"wrong": [], "past": [], "undecided": True}
    assert replay((1, ["starting"]), (2, [None])) == {"wrong": [], "past": [], "undecided": False}


def test_incident_lasts_from_the_failed_check_until_a_healthy_provider_returns():
    polls = [(1, ["down"]), (5, ["down"]), (6, []), (60, ["down"]), (70, [])]
    page = replay(*polls)
    assert ([incident["kind"] for incident in page["wrong"]], page["past"]) == (["gone"], [])
    page = replay(*polls, (80, [None]))
    (incident,) = page["past"]
    assert (page["wrong"], incident["since"], incident["until"], "count" in incident) == (
        [],
        NOON + 1,
        NOON + 80,
        False,
    )


def test_retired_service_is_listed_for_an_hour_after_it_has_disappeared():
    polls = [(1, ["down"]), (2 * HOUR, ["down"]), (3 * HOUR - 1, [])]
    assert len(replay(*polls)["wrong"]) == 1
    assert replay(*polls, (3 * HOUR, []), (3 * HOUR + 1, []))["wrong"] == []


def test_healthy_service_that_disappears_is_no_incident():
    page = replay((1, [None]), (2, []), (60, []))
    assert (page["wrong"], page["past"]) == ([], [])
