"""The dashboard and `politics status` agree through an outage, a killed worker and a failing health check.

Each step leaves a screenshot at a laptop's and at a phone's width in the test's temporary directory.
"""

import contextlib
import json
import re
import sys
import time

import pytest
from playwright.sync_api import expect

from discovery import Registry
from politics.jobs import Queue
from tests.support import commands
from tests.support.dashboard import NARROW, NO_DISCOVERY, TOKEN, dashboard, group_of
from tests.support.processes import running
from tests.support.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

LAPTOP = {"width": 1280, "height": 720}
LEASE_TTL = 8
ALL_CLEAR = "Nothing needs your attention."
SCHEDULER = f"""
import sys
from politics import Scheduler

jobs = Scheduler("shop", store=sys.argv[1], lease_ttl={LEASE_TTL})
jobs.cron("0 3 1 1 *", name="bill")(lambda: None)
jobs.run()
"""
SHARDS = f"""
import sys
from politics import ShardWorker

class Index(ShardWorker):
    group, shards, store, lease_ttl = "index", 6, sys.argv[1], {LEASE_TTL}

    def perform(self, shard, term):
        term.lost.wait()

Index().process()
"""
SERVICE = f"""
import sys, threading
from politics.leading import WhileLeading

WhileLeading("mailer", lambda: None, lambda: None, store=sys.argv[1], lease_ttl={LEASE_TTL}).start()
threading.Event().wait()
"""
HEALTHY = {"index": "sharded", "mailer": "active", "shop/bill": "idle"}


class Screens:
    """The page and `politics status`, for one store."""

    def __init__(self, page, store, folder):
        self.page = page
        self._store = store
        self._folder = folder

    def status(self, *options):
        return commands.politics("status", "--store", self._store, *options, **NO_DISCOVERY)

    def agree(self, states):
        """Wait until both list exactly these groups, in these states."""

        def in_status():
            lines = [line for line in self.status().out.splitlines()[1:] if re.match(r"\S+  ", line)]
            return dict(re.split(r"  +", line)[:2] for line in lines)

        until(lambda: in_status() == states, f"{states} in status")
        expect(self.page.locator("#groups .name")).to_have_text([*states])
        expect(self.page.locator("#groups .state")).to_have_text([*states.values()])

    def agree_on_owners(self, *processes):
        """Wait until both say that these processes own all the shards, and no handover is left to do."""

        def owners():
            (row,) = json.loads(self.status("index", "--json").out)
            shards = row.get("shards")
            return shards and not shards["free"] and {owner["pid"]: owner["count"] for owner in shards["owners"]}

        until(lambda: owners() == {process.popen.pid: 6 // len(processes) for process in processes}, "the owners")
        expect(group_of(self.page, "index").locator(".leader")).to_contain_text(f"6 shards, {len(processes)} owner")

    def list_incidents(self, *, current, ended):
        """Wait until the page lists exactly these incidents. Each is given by a part of its text."""
        for selector, parts in (("#now li", current), ("#past li", ended)):
            expect(self.page.locator(selector)).to_have_text([re.compile(re.escape(part)) for part in parts])
        expect(self.page.locator(".incidents .count")).to_have_count(0)  # none has repeated

    def photograph(self, name):
        for size in (NARROW, LAPTOP):
            self.page.set_viewport_size(size)
            assert self.page.evaluate("document.documentElement.scrollWidth") == size["width"]
            self.page.screenshot(path=self._folder / f"{name}-{size['width']}.png", full_page=True)


@pytest.mark.timeout(400)
@pytest.mark.real_time(reason="a pause that outlasts a lease is one more incident")
def test_each_cause_is_one_incident_and_the_page_agrees_with_status(own_memcached, visit, tmp_path):
    def check():
        if (tmp_path / "sick").exists():
            raise ConnectionError("the database is down")

    def start(program):
        return stack.enter_context(running(sys.executable, "-c", program, store, env=NO_DISCOVERY))

    def services():
        result = commands.politics("services", "--store", store, "--json", **NO_DISCOVERY)
        return [service["unhealthy"] for service in json.loads(result.out)]

    store = own_memcached.url
    database = f"sqlite:///{tmp_path}/jobs.db"
    with contextlib.ExitStack() as stack:
        start(SCHEDULER)
        start(SERVICE)
        victim, survivor = start(SHARDS), start(SHARDS)
        letters = stack.enter_context(Queue(database, "letters"))
        letters.put("Ann")
        assert commands.politics("jobs", "cancel", "1", POLITICS_JOBS=database).status == 0
        letters.put("Bob")
        office = stack.enter_context(Registry("office", store=store, interfaces=["127.0.0.1"]))
        office.register("Prices", print, check=check, check_interval=0.5, check_failures=1)
        command = dashboard("--store", store, "--jobs", database, "--port", 0, POLITICS_TOKEN=TOKEN, **NO_DISCOVERY)
        page = visit(stack.enter_context(command)[1])
        screens = Screens(page, store, tmp_path)
        headline, banner = page.locator("#headline"), page.locator("#old")

        # 1. All is well. A canceled job is a dead letter, but no alarm.
        screens.agree(HEALTHY)
        screens.agree_on_owners(victim, survivor)
        expect(headline).to_have_text(ALL_CLEAR)
        expect(page.locator("#queues tbody td").first).to_have_text("1")
        expect(page.locator("#queues button")).to_have_text(["Pause"])
        expect(page.locator("#queues .omitted")).to_contain_text("1 canceled")
        screens.list_incidents(current=[], ended=[])
        screens.photograph("1-healthy")

        # 2. The store is down for longer than the leases last.
        own_memcached.stop()
        screens.list_incidents(current=["unreachable"], ended=[])
        unreachable = screens.status()
        assert (unreachable.status, own_memcached.address in unreachable.said) == (1, True)
        expect(page.locator("#now li")).to_contain_text(own_memcached.address)
        expect(page.locator("#queues")).to_have_css("filter", "none")  # its database is not out
        screens.photograph("2-outage")
        page.set_viewport_size(NARROW)
        page.locator("footer").scroll_into_view_if_needed()
        expect(headline).not_to_be_in_viewport()
        expect(banner).to_be_in_viewport()
        expect(banner).to_contain_text("stale")
        page.screenshot(path=tmp_path / "2-outage-scrolled.png")
        time.sleep(LEASE_TTL)

        # 3. It comes back empty.
        own_memcached.start()
        screens.agree(HEALTHY)
        screens.agree_on_owners(victim, survivor)
        expect(headline).to_have_text(ALL_CLEAR)
        expect(banner).to_be_hidden()
        screens.list_incidents(current=[], ended=["was unreachable"])
        group_of(page, "mailer").locator("summary").click()
        expect(page.locator("table.led tbody td:nth-child(4)")).to_have_text(["active", "store unreachable"])
        screens.photograph("3-recovered")
        group_of(page, "mailer").locator("summary").click()

        # 4. A shard owner is killed.
        victim.kill()
        screens.agree_on_owners(survivor)
        screens.agree(HEALTHY)
        ended = [f":{victim.popen.pid} stopped responding", "unreachable"]
        screens.list_incidents(current=[], ended=ended)
        assert re.search(
            rf"failover: \S+:{survivor.popen.pid} took over from \S+:{victim.popen.pid}", screens.status().said
        )
        screens.photograph("4-killed")

        # 5. A health check fails, and then passes again.
        (tmp_path / "sick").touch()
        screens.list_incidents(current=["ConnectionError"], ended=ended)
        expect(headline).to_contain_text("office/Prices")
        (reason,) = services()
        expect(page.locator("#now li")).to_contain_text(reason)
        screens.agree(HEALTHY)
        screens.photograph("5-unhealthy")
        (tmp_path / "sick").unlink()
        screens.list_incidents(current=[], ended=["ConnectionError", *ended])
        expect(headline).to_have_text(ALL_CLEAR)
        assert services() == [None]
