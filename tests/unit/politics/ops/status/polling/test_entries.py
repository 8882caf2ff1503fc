"""How `status`, its check and the dashboard judge and show the entries of `Scheduler.each`, and manual jobs."""

from dataclasses import replace

import pytest

from election.observation import Observation
from politics.cli.output.status_json import json_row
from politics.cli.output.status_view import render_status, render_to_fit
from politics.health.each import source_verdict
from politics.health.status import JobKind, LeaseState, LeaseStatus, Process, Trigger
from politics.health.verdict import Evidence
from politics.ops.dashboard.timeline import History
from politics.ops.status.folding import MAX_UNFOLDED, with_folding
from politics.ops.status.health_check import MAX_REPORTED_PROBLEMS, Status, check_problems, check_recent_runs
from politics.ops.status.incidents import MAX_INCIDENTS
from politics.ops.status.polling.entries import sources_of_waiting, with_each
from politics.ops.status.polling.schedulers import with_processes
from politics.ops.status.row import Row
from politics.peers.obstacles import find_broken_sources, find_sources_without_schedule
from politics.peers.peer import SchedulerPeer, parse
from politics.peers.timing import job_set_of
from politics.worker.record.failures import Failures
from politics.worker.record.instants import NEVER_MS
from tests.support.overview import idle_job

NOW = 1_800_000_000.0
SOURCE = "shop/report/_source"
RUNNING = {"state": LeaseState.LED, "holder": Process("web1", 7), "work": "running"}
FAILING = {"failures": Failures(3, "KeyError"), "work": "failed", "succeeded": NOW - 86_400}
MANUAL = {"due": NEVER_MS / 1000, "succeeded": 0.0, "work": "none"}


def job(name, **fields):
    """Return an idle job of the scheduler `shop`, which has succeeded ten minutes ago and is due in an hour."""
    defaults = {"state": LeaseState.OPEN, "due": NOW + 3600, "succeeded": NOW - 600, "work": "ran"}
    lease = LeaseStatus(name, NOW - 600, kind=JobKind.SCHEDULE, announced_as="shop", **(defaults | fields))
    return Row(lease, NOW, scheduler="shop")


def entries(count, first=0, **fields):
    return [job(f"shop/report/{key}", **fields) for key in range(first, first + count)]


def poll(*rows, names=(), source=MANUAL, deployed=(SOURCE, "shop/bill", "shop/zip"), broken=()):
    """Return these rows and the source's by name, as a poll finds them while one process has the `deployed` jobs."""
    job_set = job_set_of("shop/", dict.fromkeys(deployed, "@daily"))
    process = SchedulerPeer("shop/", "a", "web1", 7, "one", _jobs=job_set, _broken_sources=broken)
    process = parse(process.properties())
    found = with_processes([*rows, job(SOURCE, **source)], {"shop": [process]}, sees_workers=True)
    found = with_each([replace(row, named=row.group in names) for row in found])
    return {row.group: row for row in with_folding(found, names)}


def check(rows):
    return check_problems([*rows.values()])


def check_runs(rows):
    return check_recent_runs([*rows.values()], 3600.0)


def page(rows):
    history = History()
    history.update([*rows.values()], NOW)
    return history.to_json(NOW)


@pytest.mark.parametrize(
    ("healthy", "names", "expected"),
    [
        (10, (), Status.WARNING),
        (10, ("shop/report",), Status.WARNING),
        (9, (), Status.CRITICAL),
        (10, ("shop/report/0",), Status.CRITICAL),
    ],
)
def test_a_failing_entry_is_critical_from_a_tenth_on_or_if_it_is_named(healthy, names, expected):
    rows = poll(*entries(1, **FAILING), *entries(healthy, first=1), names=names)
    assert (check(rows)[0], check_runs(rows)[0]) == (expected, expected)


def test_paused_and_removed_entries_do_not_count_as_failing():
    others = [*entries(3, first=1, paused=True, **FAILING), *entries(3, first=4, retired=True, **FAILING)]
    rows = poll(*entries(1, **FAILING), *others, *entries(7, first=7))
    assert rows["shop/report/0"].reasons == {"failed"}


def test_an_entry_that_has_stopped_running_without_a_failure_is_not_excused():
    assert check_runs(poll(*entries(1, succeeded=NOW - 86_400), *entries(30, first=1)))[0] is Status.CRITICAL


@pytest.mark.parametrize(
    ("waiting", "sibling", "reasons"),
    [
        ({"due": NOW - 120}, RUNNING, {"overdue"}),
        ({"due": NOW - 120}, {}, {"late"}),
        ({"due": NOW - 30}, RUNNING, set()),
        (RUNNING | {"state": LeaseState.SILENT}, RUNNING, {"overdue"}),
        (RUNNING | {"state": LeaseState.SILENT}, {}, {"leaderless"}),
    ],
)
def test_an_entry_that_waits_is_not_critical_while_a_sibling_runs(waiting, sibling, reasons):
    rows = poll(*entries(1, **waiting), *entries(1, first=1, **sibling), names=["shop/report/0"])
    assert rows["shop/report/0"].reasons == reasons


def test_a_burst_excuses_no_fixed_job():
    assert poll(job("shop/bill", due=NOW - 120), *entries(1, **RUNNING))["shop/bill"].reasons == {"late"}


def test_siblings_are_read_only_for_a_named_job_that_waits_and_may_be_an_entry():
    rows = poll(job("shop/bill", due=NOW - 120), *entries(1), *entries(1, first=1, due=NOW - 120))
    named = {name: replace(row, named=True) for name, row in rows.items()}
    assert sources_of_waiting([named["shop/bill"], named["shop/report/0"], rows["shop/report/1"]]) == set()
    assert sources_of_waiting([named["shop/report/1"]]) == {SOURCE}


def test_an_entry_without_a_record_is_new_unless_the_store_has_lost_its_source_too():
    missing = Row(LeaseStatus("shop/report/0", NOW), NOW)
    assert check(poll(missing))[0] is Status.OK
    assert check(poll(missing, names=[missing.group]))[0] is Status.CRITICAL
    assert check_problems(with_each([missing, Row(LeaseStatus(SOURCE, NOW), NOW)]))[0] is Status.CRITICAL


def test_only_jobs_under_a_real_source_are_entries():
    lock = Row(LeaseStatus("shop/report/7/pdf", NOW, LeaseState.OPEN, JobKind.LOCK), NOW)
    rows = poll(lock, job("shop/report"), job("shop/reports/1"), job("shop/report/eu/7"))
    assert [name for name, row in rows.items() if row.is_entry] == ["shop/report/eu/7"]
    assert not any(row.each for row in poll(*entries(1), source={}).values())  # a job called `_source`, with ticks


def test_the_pause_of_the_source_holds_a_new_entry_and_is_reported_once():
    rows = poll(*entries(30, paused=True), *entries(1, first=30, due=NOW - 120), source=MANUAL | {"paused": True})
    status, text = check(rows)
    assert (status, text.count("Paused")) == (Status.WARNING, 1)
    assert "`politics resume shop/report`" in text
    assert rows[SOURCE].folded_entries == 31
    assert [incident["about"] for incident in page(rows)["wrong"]] == [SOURCE]


def test_a_deleted_each_is_orphaned_once_and_can_be_forgotten_at_once():
    status, text = check(poll(*entries(30), deployed=["shop/bill"]))
    assert (status, text.count("No running process")) == (Status.WARNING, 1)
    assert "`politics forget shop/report`" in text


def test_a_broken_source_is_a_warning_that_names_the_process():
    broken = find_broken_sources({SOURCE: Observation(None, source_problem=True), "shop/bill": Observation(None)})
    rows = poll(job("shop/bill"), *entries(2), broken=broken)
    assert {name: row.reasons for name, row in rows.items() if row.problems} == {SOURCE: {"source"}}
    status, text = check(rows)
    assert (status, "web1:7" in text) == (Status.WARNING, True)
    status, text = check(poll(*entries(30, due=NOW - 120), broken=broken))
    assert (status, text.startswith(SOURCE)) == (Status.CRITICAL, True)


@pytest.mark.parametrize(
    ("lack_a_schedule", "paused", "expected"),
    [([True, True], False, Status.CRITICAL), ([True, False], False, Status.WARNING), ([True], True, Status.WARNING)],
)
def test_a_source_is_critical_if_no_process_has_a_valid_schedule(lack_a_schedule, paused, expected):
    def process(has_no_schedule):
        seen = {SOURCE: Observation(None, source_problem=True, has_no_schedule=has_no_schedule)}
        sources = {
            "_broken_sources": find_broken_sources(seen),
            "_sources_without_schedule": find_sources_without_schedule(seen),
        }
        return parse(SchedulerPeer("shop/", "a", "web1", 7, "one", **sources).properties())

    processes = {"shop": [*map(process, lack_a_schedule)]}
    rows = with_each(with_processes([job(SOURCE, **MANUAL, paused=paused)], processes, sees_workers=True))
    assert check_problems(rows)[0] is expected


def test_many_failing_entries_are_paused_with_one_command():
    assert "`politics pause shop/report`" in check(poll(*entries(30, **FAILING)))[1]


@pytest.mark.parametrize(("paused", "reasons"), [(False, ["failing"]), (True, ["failed", "paused"])])
def test_the_source_reports_only_the_failure_of_an_entry(paused, reasons):
    source = job(SOURCE, paused=paused, **MANUAL).lease
    entry = job("shop/report/1", due=NOW - 120, **FAILING).lease
    problems = source_verdict(source, NOW, Evidence(has_process=True), [], entry)
    assert [problem.reason for problem in problems] == reasons


def test_ran_within_skips_manual_jobs_unless_they_are_named_or_alone():
    manual = job("shop/zip", **MANUAL)
    assert check_runs(poll(manual, job("shop/bill")))[0] is Status.OK
    assert check_runs(poll(manual, job("shop/bill"), names=["shop/bill", "shop/zip"]))[0] is Status.CRITICAL
    assert check_runs(poll(manual)) == (Status.CRITICAL, "shop/zip: No run has succeeded.")
    assert check_runs(poll(source=MANUAL | {"succeeded": NOW}))[0] is Status.UNKNOWN


def test_entries_neither_bury_a_fixed_job_in_the_check_nor_make_its_line_long():
    rows = poll(*entries(30, **FAILING), *entries(400, first=30), job("shop/zip", paused=True))
    assert check(rows)[1].startswith("shop/zip: Paused")
    status, text = check_runs(poll(*entries(400), job("shop/zip")))
    assert (status, text.count("shop/report/")) == (Status.OK, MAX_REPORTED_PROBLEMS)
    assert text.startswith("shop/zip: ")


@pytest.mark.parametrize(
    ("count", "names", "folded"),
    [
        (MAX_UNFOLDED, (), 0),
        (MAX_UNFOLDED + 1, ("shop",), MAX_UNFOLDED + 1),
        (50, ("shop/report",), 0),
        (50, ("shop", "shop/report/0"), 49),
    ],
)
def test_only_many_healthy_idle_entries_are_folded(count, names, folded):
    notable = [
        job("shop/report/busy", **RUNNING),
        job("shop/report/bad", **FAILING),
        job("shop/report/paused", paused=True),
        job("shop/report/triggered", trigger=Trigger()),
    ]
    rows = poll(*entries(count), *notable, job("shop/zip"), names=names)
    lines = render_status([*rows.values()]).plain.splitlines()
    shown = [line.split()[0] for line in lines if line.startswith("shop/")]
    assert shown[:2] == ["shop/zip", SOURCE]
    assert {row.group for row in notable} <= set(shown)
    assert len(shown) == len(rows) - folded
    assert any(f"{folded} entries" in line for line in lines) == bool(folded)
    assert sum(page(rows)[f"group {name}"].get("folded", False) for name in rows) == folded


def test_many_failing_entries_leave_room_for_the_fixed_jobs():
    rows = poll(*entries(MAX_INCIDENTS + 1, **FAILING), job("shop/bill"), job("shop/zip", paused=True))
    screen = render_to_fit([*rows.values()], []).plain
    assert all(name in screen for name in ("shop/report/0 ", "shop/bill", "shop/zip"))
    assert "shop/zip" in [incident["about"] for incident in page(rows)["wrong"]]


def test_a_manual_job_is_healthy_and_has_no_next_run():
    row = idle_job("shop/zip", next=NEVER_MS)(NOW + 7 * 86_400)
    assert (row.problems, row.lease.next_run, json_row(row)["next"]) == ((), None, None)
