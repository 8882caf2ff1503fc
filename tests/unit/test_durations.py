"""Durations have one syntax on the command line and in the environment, and accept a `timedelta` in Python."""

import math
from datetime import timedelta

import pytest

from election import BadPolicy
from election.durations import parse_duration, to_seconds


@pytest.mark.parametrize(
    ("text", "seconds"), [("90", 90), ("90s", 90), ("1.5m", 90), ("12h", 43_200), ("1d", 86_400), (".5", 0.5), ("0", 0)]
)
def test_parse(text, seconds):
    assert parse_duration(text, "--wait") == seconds


@pytest.mark.parametrize("text", ["", "s", "5ms", "5M", "1h30m", "nan", "soon"])
def test_parse_error_names_the_setting(text):
    with pytest.raises(BadPolicy, match="--wait"):
        parse_duration(text, "--wait")


def test_to_seconds():
    assert [to_seconds(value, "ttl") for value in (0, 2.5, timedelta(days=1), None)] == [0, 2.5, 86_400, None]
    assert to_seconds(math.inf, "ttl", infinite=True) == math.inf


@pytest.mark.parametrize("value", [True, "5", (5,), math.nan, math.inf, -1, 0, timedelta(seconds=-1)])
def test_conversion_error_names_the_setting(value):
    with pytest.raises(LookupError, match="ttl"):
        to_seconds(value, "ttl", positive=True, error=LookupError)
