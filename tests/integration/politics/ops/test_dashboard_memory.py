"""The dashboard remembers what memcached loses, and gives no false all-clear. Tested in a real browser."""

import contextlib
import re
import shlex
import sys

import pytest
from playwright.sync_api import expect

from politics import Group
from politics.ops.status.health_check import Status
from tests.support.commands import politics
from tests.support.dashboard import NARROW, NO_DISCOVERY, TOKEN, confirm, dashboard, group_of
from tests.support.processes import running
from tests.support.waiting import DEADLINE, STEADY_TTL, until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

ALL_CLEAR = "Nothing needs your attention."
SERVICE = """
import sys, threading
from politics import run_while_leading

stopped = threading.Event()
print("started", flush=True)
run_while_leading("catalog", stopped.wait, stopped.set, lease_ttl=float(sys.argv[1]))
"""
WORKER = """
import sys
from politics import TokenWorker

print("started", flush=True)
TokenWorker(group="export", iteration_length=3600, lease_ttl=float(sys.argv[1])).process(lambda term: term.lost.wait())
"""
RECORD_HEADLINES = """headline => {
    window.headlines = [];
    new MutationObserver(() => headlines.push(headline.textContent)).observe(headline, { childList: true });
}"""


@pytest.fixture
def environment(own_memcached):
    return {"POLITICS_STORE": own_memcached.url, **NO_DISCOVERY}


@pytest.fixture(params=[None, NARROW], ids=["desktop", "phone"])
def page(request, environment, visit):
    with dashboard("--port", 0, POLITICS_TOKEN=TOKEN, **environment) as (_, url):
        yield visit(url, size=request.param)


@pytest.fixture
def start_two(environment):
    with contextlib.ExitStack() as stack:

        def start(program):
            command = (sys.executable, "-c", program, STEADY_TTL)
            copies = [stack.enter_context(running(*command, env=environment)) for _ in range(2)]
            for copy in copies:
                copy.line("started")
            return copies

        yield start


@pytest.mark.timeout(240)
def test_stopped_service_is_one_incident_until_it_is_forgotten(page, start_two, own_memcached, environment):
    headline = page.locator("#headline")
    catalog = group_of(page, "catalog")
    copies = start_two(SERVICE)
    expect(catalog.locator(".state")).to_have_text("active")
    expect(headline).to_have_text(ALL_CLEAR)
    for copy in copies:
        copy.stop()
    expect(headline).to_contain_text("Waiting for the workers")
    expect(catalog.locator(".state")).to_have_text("waiting")
    headline.evaluate(RECORD_HEADLINES)
    until(lambda: politics("status", "--check", "catalog", **environment).status == Status.CRITICAL)
    (lease,) = Group("catalog", store=own_memcached.url).status().leases

    own_memcached.restart()
    expect(headline).to_have_text("catalog has no leader.")
    stopped_at = page.evaluate("at => new Date(1000 * at).toLocaleTimeString('en-GB')", lease.written)
    expect(page.locator("#now li")).to_have_text([re.compile(f"No leader.* {stopped_at}$")])
    assert ALL_CLEAR not in page.evaluate("headlines")

    _, *advice = shlex.split(page.inner_text("#now code"))
    assert "dashboard" in politics(*advice, **environment).said
    expect(headline).to_have_text("No groups found.")


def test_quick_restart_is_an_incident(page, start_two, own_memcached):
    start_two(WORKER)
    expect(group_of(page, "export").locator(".state")).to_have_text("running")
    own_memcached.restart()
    expect(page.locator("#past li", has_text="The store")).to_have_count(1)


def test_paused_job_still_shows_its_canceled_run_after_a_restart(page, start_two, own_memcached):
    job = group_of(page, "export")
    start_two(WORKER)
    expect(job.locator(".state")).to_have_text("running")
    export = Group("export", store=own_memcached.url)
    export.pause()
    assert export.cancel(wait=DEADLINE)
    expect(job.locator(".last")).to_contain_text("canceled")
    own_memcached.restart()
    expect(page.locator("#past li", has_text="The store")).to_have_count(1)
    expect(job.locator(".state")).to_have_text("paused")
    expect(job.locator(".last")).to_contain_text("canceled")


def test_pause_during_an_outage_says_that_nothing_was_done(page, start_two, own_memcached):
    job = group_of(page, "export")
    start_two(WORKER)
    expect(job.locator(".state")).to_have_text("running")
    job.locator("summary").click()
    own_memcached.stop()
    job.get_by_role("button", name="Pause").click()
    assert re.match("Nothing was done.*unreachable", confirm(page))
