"""From a source's rows to entries."""

import uuid

import pytest

from election.record import shorten_name
from politics import BadPolicy
from politics.scheduling.each.rows import MAX_ENTRIES, limit_per_source, parse_rows
from politics.worker.cron.job_list import encode_jobs
from politics.worker.cron.schedule import Manual


def parse(rows, previous=None, job="shop/report"):
    return parse_rows(job, rows, "UTC", previous.by_name if previous else {})


def test_entry_is_named_after_its_key_and_keeps_its_type():
    keys = [7, "acme/eu", uuid.UUID(int=1), "x" * 100]
    entries = parse(dict.fromkeys(keys, 60))
    assert {name: entry.key for name, entry in entries.by_name.items()} == {
        shorten_name(f"shop/report/{key}"): key for key in keys
    }
    assert not entries.errors


@pytest.mark.parametrize("key", [None, True, 1.5, (1, 2), "_source", "a/_source", "line\nbreak", "7"], ids=repr)
def test_invalid_key_is_left_out_alone(key):
    entries = parse({7: 60, key: 60})
    assert [entry.key for entry in entries.by_name.values()] == [7]
    assert len(entries.errors) == 1


def test_key_that_would_cut_the_name_of_the_job_is_left_out():
    entries = parse({uuid.UUID(int=1): 60}, job=f"shop/{'r' * 60}")
    assert not entries.by_name
    assert "name=" in entries.errors[0]


@pytest.mark.parametrize("value", ["", "often", ("@daily", "Mars/Base"), ("@daily", ["UTC"]), object], ids=repr)
def test_invalid_value_runs_only_when_triggered(value):
    entries = parse({7: value})
    assert isinstance(entries.by_name["shop/report/7"].schedule, Manual)
    assert "7" in entries.errors[0]


def test_invalid_expression_keeps_its_zone():
    assert parse({7: ("0 25 * * *", "Asia/Tokyo")}).by_name["shop/report/7"].schedule.zone.key == "Asia/Tokyo"


def test_only_changed_rows_are_parsed_again():
    rows = {1: ["@daily"], 2: ["@daily"]}
    before = parse(rows)
    rows[2].append("@hourly")
    after = parse(rows, before)
    assert [after.by_name[name] is entry for name, entry in before.by_name.items()] == [True, False]


@pytest.mark.parametrize("rows", [None, [(7, 60)]])
def test_answer_must_be_a_mapping(rows):
    with pytest.raises(BadPolicy, match="dictionary"):
        parse(rows)


def test_lowest_keys_are_kept_whatever_the_order_of_the_rows():
    entries = parse(dict.fromkeys(reversed(range(MAX_ENTRIES + 5))))
    assert [entry.key for entry in entries.by_name.values()] == list(range(MAX_ENTRIES))
    assert entries.total == MAX_ENTRIES + 5


def test_most_entries_fit_into_the_list_of_jobs():
    assert encode_jobs(f"shop/report/{uuid.uuid4()}" for _ in range(MAX_ENTRIES))


@pytest.mark.parametrize(
    ("totals", "running"),
    [
        ([2000], [2000]),
        ([2001], [2000]),
        ([1500, 500, 0], [1500, 500, 0]),
        ([9000, 30], [1970, 30]),
        ([1200, 1100], [1000, 1000]),
        ([1500, 200, 1000], [900, 200, 900]),
    ],
    ids=str,
)
def test_only_the_largest_sources_are_cut(totals, running):
    assert [min(total, limit_per_source(totals)) for total in totals] == running


@pytest.mark.parametrize("blank", [None, "", " ", 0, [], {}, ("", "UTC"), ["", None], (None, "Mars")], ids=repr)
def test_blank_rows_do_not_count_as_invalid(blank):
    rows = {1: blank, ("acme", 1): blank, 2: "8am", ("acme", 2): 60, 3: 60}
    assert parse(rows).invalid == parse(rows, previous=parse(rows)).invalid == 2


class Unprintable(Exception):
    def __repr__(self):
        raise self

    __str__ = __repr__


def doubled(times):
    return [doubled(times - 1)] * 2 if times else []


@pytest.mark.parametrize(
    "make",
    [
        lambda: {2: Unprintable()},
        lambda: {2: ["0 8 * * *", Unprintable()]},
        lambda: {2: 10**5000},
        lambda: {2: doubled(40)},
        lambda: {2: (doubled(40), "UTC", "UTC")},
        lambda: {2: ["0 8 * * *"] * 101},
        lambda: {2: (["0 8 * * *"] * 101, "UTC")},
        lambda: {Unprintable(): "0 8 * * *"},
        lambda: {10**5000: "0 8 * * *"},
    ],
)
def test_row_that_is_unprintable_or_too_large_is_the_only_invalid_one(make):
    rows = {1: ["0 8 * * *"] * 100, **make()}
    previous = {}
    for _ in range(2):
        entries = parse_rows("shop/report", rows, "UTC", previous)
        assert (entries.by_name["shop/report/1"].error, entries.invalid) == ("", 1)
        previous = entries.by_name
