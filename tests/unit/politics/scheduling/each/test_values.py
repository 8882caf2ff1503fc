"""The schedules that a row may hold, as `next_ticks` previews them."""

import zoneinfo
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from politics import BadPolicy, next_ticks

NOON = datetime(2030, 3, 29, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("0 9 * * *", ["30 09:00+0000", "31 09:00+0000"]),
        ("@hourly", ["29 13:00+0000", "29 14:00+0000"]),
        (["0 9 * * *", "30 12 * * *"], ["29 12:30+0000", "30 09:00+0000"]),
        (("0 9 * * *", "Europe/Berlin"), ["30 09:00+0100", "31 09:00+0200"]),
        ((["0 9 * * *"], ZoneInfo("Asia/Tokyo")), ["30 09:00+0900", "31 09:00+0900"]),
        (("0 9 * * *", None), ["30 09:00+0000", "31 09:00+0000"]),
        (("0 9 * * *", ""), ["30 09:00+0000", "31 09:00+0000"]),
        ("1h 30m", ["29 13:30+0000", "29 15:00+0000"]),
        (300, ["29 12:05+0000", "29 12:10+0000"]),
        ((timedelta(hours=1), "Europe/Berlin"), ["29 14:00+0100", "29 15:00+0100"]),
        (["0 9 * * *", "Europe/Berlin"], ["30 09:00+0100", "31 09:00+0200"]),
        ([["0 9 * * *", "0 8 * * *"], "Asia/Tokyo"], ["30 08:00+0900", "30 09:00+0900"]),
        ([300, None], ["29 12:05+0000", "29 12:10+0000"]),
        (["0 9 * * *", " @daily"], ["30 00:00+0000", "30 09:00+0000"]),
        ("0 9 * * sat-sun", ["30 09:00+0000", "31 09:00+0000"]),
        ("0 9 * * Monday-Sunday/2", ["31 09:00+0000", "01 09:00+0000"]),
        ("0 9 * * sun-sun", ["31 09:00+0000", "07 09:00+0000"]),
        ("0 9 * APRIL tuesday", ["02 09:00+0000", "09 09:00+0000"]),
        ("0 9-9/2 * * *", ["30 09:00+0000", "31 09:00+0000"]),
        ([None, "Europe/Berlin"], []),
        (None, []),
        ((None, "Europe/Berlin"), []),
    ],
    ids=str,
)
def test_ticks_are_local_and_strictly_later(value, expected):
    assert [f"{tick:%d %H:%M%z}" for tick in next_ticks(value, 2, after=NOON)] == expected


def test_zone_of_the_row_overrides_the_default():
    assert next_ticks("0 9 * * *", 1, timezone="Asia/Tokyo", after=NOON)[0].tzinfo.key == "Asia/Tokyo"
    assert next_ticks(("0 9 * * *", "UTC"), 1, timezone="Asia/Tokyo", after=NOON)[0].tzinfo is UTC


def test_ticks_follow_the_current_time_by_default(fake_clock):
    assert next_ticks("@daily", 1) == [fake_clock.date + timedelta(days=1)]


@pytest.mark.parametrize(
    ("value", "advice"),
    [
        ("", "empty"),
        (0, "interval"),
        (True, "interval"),
        ("5", "five"),
        (["5m", "10m"], "five"),
        ("0 9 * * sunny", "day-of-week"),
        ("0 9 * * fri-mon", "day-of-week"),
        ("61 * * * *", "0 to 59"),
        ("\N{SUPERSCRIPT TWO} * * * *", "cron expression"),
        (("0 9 * * *", "Berlin"), "Europe/Berlin"),
        (("0 9 * * *", "0 17 * * *"), "list"),
        (("0 9 * * *",), "timezone"),
        (("0 9 * * *", "Eastern Time (US & Canada)"), "Unknown time zone"),
        (("0 9 * * *", "Europe"), "region and a city"),
        (("0 9 * * *", "Europe/Berlin "), "spaces"),
        ({"cron": "0 9 * * *"}, "interval"),
    ],
    ids=ascii,
)
def test_invalid_value_gets_advice(value, advice):
    with pytest.raises(BadPolicy, match=advice):
        next_ticks(value)


def test_zone_in_place_of_the_count_gets_advice():
    with pytest.raises(BadPolicy, match="timezone="):
        next_ticks("0 9 * * *", "Europe/Berlin")


def test_naive_time_is_rejected():
    with pytest.raises(BadPolicy, match="time zone"):
        next_ticks("0 9 * * *", after=NOON.replace(tzinfo=None))


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        pytest.param("1s" * 500_000, "schedule is too long", id="interval"),
        pytest.param((["@daily"] * 500_000, "UTC"), "too long", id="list"),
        pytest.param("1" * 5000 + " * * * *", "cron expression", id="digits"),
        pytest.param(("@daily", "x" * 500_000), "timezone is too long", id="zone"),
        pytest.param(("@daily", "a/" * 2000 + "b"), "Unknown time zone", id="slashes"),
        pytest.param({"cron": "x" * 50_000}, "interval", id="dictionary"),
    ],
)
def test_oversized_value_gets_a_short_error(value, cause):
    with pytest.raises(BadPolicy, match=cause) as caught:
        next_ticks(value)
    assert len(str(caught.value)) < 300


@pytest.fixture
def host_without_zone_files(tmp_path):
    search_path = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([tmp_path])
    yield
    zoneinfo.reset_tzpath(search_path)


@pytest.mark.parametrize(("zone", "offset"), [("Asia/Calcutta", "+0530"), ("Europe/Kiev", "+0200")])
def test_old_names_that_browsers_report_need_no_zone_files(host_without_zone_files, zone, offset):
    [tick] = next_ticks(("0 9 * * *", zone), 1, after=NOON)
    assert f"{tick:%H:%M%z}" == f"09:00{offset}"


def test_unknown_zones_list_the_known_ones_once(host_without_zone_files, monkeypatch):
    listings = []
    list_zones = zoneinfo.available_timezones
    monkeypatch.setattr(zoneinfo, "available_timezones", lambda: listings.append(1) or list_zones())
    for zone in ("Asia/Mumbai", "Eastern Standard Time", "Europe/Berlim"):
        with pytest.raises(BadPolicy, match="Unknown time zone"):
            next_ticks(("@daily", zone))
    assert len(listings) == 1
