"""What the dashboard says about runs and queues after their server has been restarted. Tested in a real browser."""

import re
import signal
import sys
import time

import pytest
from playwright.sync_api import expect

from politics import Group, run_history
from politics.jobs import Queue
from politics.ops.status.incidents import MIN_INCIDENT_SECONDS
from tests.support.commands import politics
from tests.support.dashboard import NO_DISCOVERY, TOKEN, confirm, dashboard, group_of
from tests.support.processes import running
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, STEADY_TTL, until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

HANGING_JOB = """
import sys
from politics import Scheduler, TokenWorker

def export(term):
    print("running", flush=True)
    term.lost.wait()

options = {"store": sys.argv[2], "lease_ttl": float(sys.argv[3])}
if sys.argv[1] == "scheduler":
    jobs = Scheduler("shop", **options)
    jobs.cron(["@start", "0 3 29 2 *"])(export)
    jobs.run()
else:
    TokenWorker(group="shop/export", iteration_length=3600, **options).process(export)
"""


@pytest.mark.parametrize("kind", ["scheduler", "worker"])
def test_canceled_run_is_still_canceled_after_a_restart_of_memcached(own_memcached, visit, kind):
    store = own_memcached.url
    with (
        running(sys.executable, "-c", HANGING_JOB, kind, store, STEADY_TTL, env=NO_DISCOVERY) as worker,
        dashboard("--store", store, "--port", 0, **NO_DISCOVERY) as (_, url),
    ):
        worker.line("running")
        export = Group("shop/export", store=store)
        assert export.cancel(wait=DEADLINE)
        until(lambda: run_history("shop/export", store=store))
        job = group_of(visit(url), "shop/export")
        expect(job.locator(".last")).to_contain_text("canceled after")
        job.locator("summary").click()
        for part in (".lines", ".runs tbody"):
            expect(job.locator(part)).to_contain_text("at <string>:7 in export")

        own_memcached.restart()
        until(lambda: "canceled" in politics("status", "shop/export", "--store", store).out, "the restored record")
        expect(job.locator(".last")).to_have_text("canceled")  # its duration was in the history
        assert "interrupted" not in politics("status", "shop/export", "--store", store).out
        assert run_history("shop/export", store=store) == []


def test_queues_are_stale_while_postgresql_is_stopped_and_work_again_afterwards(old_store, visit):
    with PostgreSQLServer() as server:
        with Queue(server.url, "letters", retries=0) as letters:
            letters.put("Ann")
            with letters.claim(DEADLINE):
                raise ValueError("no such address")
        options = ("--store", old_store, "--jobs", server.url, "--port", 0)
        with dashboard(*options, POLITICS_TOKEN=TOKEN, **NO_DISCOVERY) as (_, url):
            page = visit(url)
            queues = page.locator("#queues")
            dead_and_waiting = queues.locator("tbody td:nth-of-type(-n+2)")
            expect(dead_and_waiting).to_have_text(["1", "0"])

            server.stop(signal.SIGINT)
            expect(page.locator("#now")).to_contain_text("cannot be read")
            expect(page.locator("#now")).to_contain_text("failed permanently")
            expect(queues).to_contain_text("as of")
            expect(dead_and_waiting).to_have_text(["1", "0"])
            time.sleep(MIN_INCIDENT_SECONDS)  # a shorter outage is not listed

            server.start()
            expect(queues).not_to_contain_text("as of")
            expect(page.locator("#past li")).to_have_text([re.compile("cannot be read")])
            expect(page.locator("#now li")).to_have_text([re.compile("failed permanently")])
            queues.get_by_role("button", name="Retry dead").click()
            confirm(page)
            expect(dead_and_waiting).to_have_text(["0", "1"])
            expect(page.locator("#now li")).to_have_count(0)
