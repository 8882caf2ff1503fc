"""What `Group.status` and a worker's own report say about the entries of a running scheduler, on the fake clock."""

import pytest

from politics import Group, Scheduler
from politics.health.local import local_report


def reasons(name):
    return {problem.reason for problem in Group(name).status().problems}


@pytest.mark.parametrize("announce", [True, False])
def test_a_named_entry_that_waits_behind_its_sibling_is_only_overdue(fake_clock, fake_store, announce):
    jobs = Scheduler("shop", threads=1, announce=announce)
    started = []

    @jobs.each(lambda: dict.fromkeys("ab", "1 0 * * *"))
    def report(key, term):
        started.append(key)
        term.lost.wait(100)

    with jobs:
        fake_clock.advance(60 + 70)
        [waiting] = set("ab").difference(started)
        assert reasons(f"shop/report/{waiting}") == {"overdue"}
        assert [lease.name for lease in Group(f"shop/report/{waiting}").status().leases] == [f"shop/report/{waiting}"]


def test_the_name_of_an_each_covers_its_entries_beside_the_record_of_a_former_job(fake_clock, fake_store):
    before = Scheduler("shop")
    before.cron("@daily", name="report")(lambda: None)
    with before:
        fake_clock.advance(15)
    jobs = Scheduler("shop")
    jobs.each(lambda: {7: "@daily"}, name="report")(lambda key: None)
    with jobs:
        fake_clock.advance(15)
        names = {lease.name for lease in Group("shop/report").status().leases}
    assert names == {"shop/report", "shop/report/7", "shop/report/_source"}


def test_reading_the_source_is_no_success_that_could_put_off_an_alert(fake_clock, fake_store):
    jobs = Scheduler("shop")
    jobs.each(lambda: {7: 10}, name="report")(lambda key: 1 / 0)
    with jobs:
        fake_clock.advance(55)
        Group("shop/report/_source").trigger()
        fake_clock.advance(3)
        report = local_report(jobs, "shop/report/_source")
    assert report.status.work == "ran"
    assert (report.status.succeeded, [problem.reason for problem in report.problems]) == (0, ["failing"])
