"""Each statement on the dashboard is true or marked as stale, during and after an outage. Tested in a real browser."""

import contextlib
import os
import re
import secrets
import sqlite3
import sys
import time

import pytest
from playwright.sync_api import expect

from discovery import Registry
from politics.health.verdict import LATE_AFTER_SECONDS
from politics.jobs import Queue
from politics.ops.status.incidents import MIN_INCIDENT_SECONDS
from tests.support.commands import politics
from tests.support.dashboard import NO_DISCOVERY, dashboard, group_of
from tests.support.processes import running
from tests.support.waiting import DEADLINE

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

OUTAGE_SECONDS = 30
AFTERMATH_SECONDS = 25
"""Longer than the dashboard holds back a problem that follows an outage."""
ALL_CLEAR = "Nothing needs your attention."
SECRET = secrets.token_hex(32)
"""Hides the services of other tests, whose failed health checks would be incidents too."""
SCHEDULER = """
import sys
from politics import Scheduler

jobs = Scheduler(sys.argv[2], store=sys.argv[1], lease_ttl=5)
jobs.every(2, name="often")(lambda: None)
jobs.cron("0 3 1 1 *", name="rarely")(lambda: None)
jobs.run()
"""
SERVICE = """
import threading
from politics import run_while_leading

stopped = threading.Event()
run_while_leading("catalog", stopped.wait, stopped.set, lease_ttl=5)
"""
READ_PAGE = """() => {
    const isGray = (at) => at !== null && (getComputedStyle(at).filter !== "none" || isGray(at.parentElement));
    const read = (selector) => [...document.querySelectorAll(selector)].map((element) => (
        { text: element.textContent, stale: isGray(element) && element.textContent.includes("as of") }
    ));
    return {
        headline: document.querySelector("#headline").textContent,
        names: read("#groups .name").map(({ text }) => text),
        states: read("#groups .state").map(({ text }) => text),
        rows: read("#groups summary"),
        processes: read("#schedulers")[0],
        services: read("#services li"),
        queues: read("#queues")[0],
        waiting: document.querySelector("#queues tbody td:nth-of-type(2)").textContent,
        open: read("#now li").map(({ text }) => text),
        past: read("#past li").map(({ text }) => text),
    };
}"""


def watch(page, is_over):
    """Return what the page has said, several times a second, until `is_over` accepts what it says."""
    deadline = time.monotonic() + OUTAGE_SECONDS + DEADLINE
    seen = [page.evaluate(READ_PAGE)]
    while not is_over(seen[-1]):
        assert time.monotonic() < deadline, seen[-1]
        page.wait_for_timeout(100)
        seen.append(page.evaluate(READ_PAGE))
    return seen


def loans_of(url, seen):
    """Yield for each provider of a service whether the page says that it is on loan."""
    return ("on loan" in service["text"] for service in seen["services"] if url in service["text"])


def seconds_in(incident):
    return float(incident.rpartition(" for ")[2].removesuffix(" s"))


@pytest.mark.timeout(240)
@pytest.mark.real_time(reason="the length of the outage is under test")
@pytest.mark.parametrize(
    ("stop", "start", "discovery"),
    [("stop", "start", {}), ("stop", "start", NO_DISCOVERY), ("freeze", "thaw", {})],
    ids=["restart", "restart without mdns", "freeze"],
)
def test_outage_of_the_store_under_two_schedulers_a_queue_and_a_loan(
    own_memcached, visit, tmp_path, stop, start, discovery
):
    store = f"{own_memcached.url}?prefix=outage{os.getpid()}"
    database = f"sqlite:///{tmp_path}/jobs.db"
    names = ["bank/often", "bank/rarely", "shop/often", "shop/rarely"]
    with contextlib.ExitStack() as stack:
        for scheduler in ("bank", "shop"):
            stack.enter_context(running(sys.executable, "-c", SCHEDULER, store, scheduler, env=discovery))
        letters = stack.enter_context(Queue(database, "letters"))
        letters.put("Ann")
        lab = stack.enter_context(Registry("lab", store=store, secret=SECRET, interfaces=["127.0.0.1"]))
        printer = lab.register("Printer", print)
        command = dashboard("--store", store, "--jobs", database, "--port", 0, POLITICS_SECRET=SECRET, **discovery)
        _, url = stack.enter_context(command)
        page = visit(url)
        loan = stack.enter_context(contextlib.ExitStack())
        loan.enter_context(lab.borrow(printer, timeout=DEADLINE))
        expect(page.locator("#services li", has_text=printer)).to_contain_text("on loan")
        expect(page.locator("#groups .name")).to_have_text([re.compile(name) for name in names])
        expect(page.locator("#schedulers li")).to_have_count(2)
        expect(group_of(page, "shop/often").locator(".last")).to_contain_text("done")
        expect(page.locator("#headline")).to_have_text(ALL_CLEAR)

        getattr(own_memcached, stop)()
        stopped_at = time.monotonic()
        noticing = watch(page, lambda seen: "unreachable" in seen["headline"])
        letters.put("Bob")
        during = watch(page, lambda _: time.monotonic() - stopped_at > OUTAGE_SECONDS)
        getattr(own_memcached, start)()
        outage_seconds = time.monotonic() - stopped_at
        after = watch(page, lambda seen: seen["headline"] == ALL_CLEAR)
        loan.close()
        after += watch(page, lambda seen: [*loans_of(printer, seen)] == [False])
        after += watch(page, lambda _: time.monotonic() - stopped_at > OUTAGE_SECONDS + AFTERMATH_SECONDS)

    for seen in [*noticing, *during, *after]:
        assert seen["names"] == names
        assert "stopped" not in f"{seen['headline']} {seen['processes']} {seen['open']} {seen['past']}"
        assert not seen["queues"]["stale"], "the job database was never out"
        if any(row["stale"] for row in seen["rows"]) or "no leader" in seen["states"]:
            assert seen["headline"] != ALL_CLEAR
    for seen in during:
        assert all(item["stale"] for item in [*seen["rows"], seen["processes"]]), seen
        assert [service["stale"] for service in seen["services"] if printer in service["text"]] == [True]
        assert ("unreachable" in seen["headline"], len(seen["open"]), seen["past"]) == (True, 1, [])
    assert during[-1]["waiting"] == "2"
    (outage,) = after[-1]["past"]
    assert "unreachable" in outage
    assert seconds_in(outage) == pytest.approx(outage_seconds, abs=3)
    assert not any(item["stale"] for item in [*after[-1]["rows"], *after[-1]["services"], after[-1]["processes"]])


def test_stopped_scheduler_stays_an_incident_when_the_store_loses_its_records(own_memcached, visit):
    store = own_memcached.url
    with dashboard("--store", store, "--port", 0, **NO_DISCOVERY) as (_, url):
        page = visit(url)
        with running(sys.executable, "-c", SCHEDULER, store, "shop", env=NO_DISCOVERY) as scheduler:
            expect(group_of(page, "shop/often").locator(".last")).to_contain_text("done")
            expect(group_of(page, "shop/rarely").locator(".state")).to_have_text("idle")
            assert scheduler.stop() == 0
        expect(page.locator("#headline")).to_have_text("All processes of shop have stopped.")
        own_memcached.restart()
        expect(group_of(page, "shop/often").locator(".state")).to_have_text("unknown")
        expect(page.locator("#now")).to_contain_text("stopped")
        assert "stopped" not in page.inner_text("#past")
        assert page.inner_text("#headline") != ALL_CLEAR
        politics("forget", "shop", "--store", store)
        expect(page.locator("#headline")).to_have_text("No groups found.")


@pytest.mark.timeout(240)
def test_stopped_service_stays_one_problem_when_the_store_loses_its_records(own_memcached, visit):
    environment = {"POLITICS_STORE": own_memcached.url, **NO_DISCOVERY}
    with dashboard("--port", 0, **environment) as (_, url):
        page = visit(url)
        headline = page.locator("#headline")
        with running(sys.executable, "-c", SERVICE, env=environment) as service:
            expect(group_of(page, "catalog").locator(".state")).to_have_text("active")
            assert service.stop() == 0
        expect(headline).to_have_text("catalog has no leader.", timeout=1000 * (LATE_AFTER_SECONDS + DEADLINE))
        own_memcached.restart()
        expect(group_of(page, "catalog").locator(".state")).to_have_text("unknown")
        page.wait_for_timeout(1000 * AFTERMATH_SECONDS)
        assert headline.inner_text() == "catalog has no leader."
        with running(sys.executable, "-c", SERVICE, env=environment):
            expect(headline).to_have_text(ALL_CLEAR)


def test_queue_counts_are_stale_while_their_database_is_out(old_store, visit, tmp_path):
    def rename_table(old, new):
        with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db", timeout=DEADLINE)) as connection:
            connection.execute(f"ALTER TABLE {old} RENAME TO {new}")

    database = f"sqlite:///{tmp_path}/jobs.db"
    with Queue(database, "letters") as letters:
        letters.put("Ann")
    with dashboard("--store", old_store, "--jobs", database, "--port", 0, **NO_DISCOVERY) as (_, url):
        page = visit(url)
        queues = page.locator("#queues")
        expect(queues).to_contain_text("letters")
        rename_table("politics_jobs", "away")
        expect(page.locator("#headline")).to_contain_text("cannot be read")
        expect(queues).to_contain_text("as of")
        expect(queues).not_to_have_css("filter", "none")
        time.sleep(MIN_INCIDENT_SECONDS)  # a shorter outage is not listed
        rename_table("away", "politics_jobs")
        expect(queues).to_have_css("filter", "none")
        expect(page.locator("#past li")).to_have_count(1)
