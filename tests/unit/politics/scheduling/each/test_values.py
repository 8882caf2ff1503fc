"""The schedules that a row may hold, as `next_ticks` previews them."""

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
        ("61 * * * *", "0 to 59"),
        ("\N{SUPERSCRIPT TWO} * * * *", "cron expression"),
        (("0 9 * * *", "Berlin"), "Europe/Berlin"),
        (("0 9 * * *", "0 17 * * *"), "list"),
        (("0 9 * * *",), "timezone"),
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
