"""The dashboard's commands can be copied and run, and its times and progress read well. Tested in a real browser."""

import contextlib
import os
import subprocess
import time
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect

from election import open_register
from politics import FeedIncomplete, Group, Scheduler, feed, items
from politics.jobs import Queue
from politics.ops.dashboard.app import Dashboard
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.server import serving
from politics.ops.dashboard.timeline import History
from politics.ops.status.polling.all_groups import SHOW_ALL_LIMIT
from politics.worker.record.progress import ItemProgress
from tests.support.commands import politics
from tests.support.dashboard import NARROW, NO_DISCOVERY, POLITICS, dashboard, group_of, serve_rows
from tests.support.overview import idle_job, leave_locks, row
from tests.support.waiting import DEADLINE, until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

BROKEN_WORDS = """code => {
    const words = [...code.querySelectorAll("span")].filter((word) => word.textContent.length < 30);
    const line = Math.min(...words.map((word) => word.offsetHeight));
    return words.filter((word) => word.offsetHeight > line).map((word) => word.textContent);
}"""


def fail_a_feed(store):
    with feed("Bob's `orders`", ["letter"], attempts=1, store=store) as batch:
        work = items(batch)
        for _ in work:
            with work:
                raise ValueError("no address")


def copy(page, command):
    """Return the text that one click selects in the element of this command."""
    code = page.locator("code", has_text=f"politics {command}").first
    assert code.evaluate(BROKEN_WORDS) == []
    code.locator("span").first.click()
    return page.evaluate("getSelection().toString()")


@pytest.mark.timeout(300)  # each command starts a shell and an interpreter
def test_each_command_can_be_copied_on_a_phone_and_run_in_another_shell(visit, tmp_path):
    def run(command, extra=""):
        shell = {"PATH": f"{POLITICS.parent}:{os.environ['PATH']}", "HOME": str(tmp_path), **NO_DISCOVERY}
        line = copy(page, command) + extra
        return subprocess.check_output(line, shell=True, env=shell, cwd="/", text=True, timeout=DEADLINE)

    def bill():
        runs.append("bill")
        raise OSError("no stamps")

    store, database = f"sqlite:///{tmp_path}/my leases.db", f"sqlite:///{tmp_path}/my jobs.db"
    with pytest.raises(FeedIncomplete):
        fail_a_feed(store)
    with contextlib.closing(open_register(store)) as register:
        leave_locks(register, [f"lock {number}" for number in range(SHOW_ALL_LIMIT)], ago=40 * 86400)
    for name in ("letters", "parcels"):
        with Queue(database, name) as queue:
            assert politics("jobs", "cancel", str(queue.put(name)), "--database", database).status == 0
    runs = []
    jobs = Scheduler("shop", store=store)
    jobs.cron("0 3 1 1 *", name="bill")(bill)
    group = Group("shop/bill", store=store)
    with jobs, dashboard("--port", 0, POLITICS_STORE=store, POLITICS_JOBS=database, **NO_DISCOVERY) as (_, url):
        until(lambda: group.status().next_run)
        group.trigger()
        until(lambda: group.status().problems)
        group.pause()
        page = visit(url, size=NARROW)
        group_of(page, "shop/bill").locator("summary").click()
        assert "no address" in run("feeds list")
        assert page.evaluate("document.documentElement.scrollWidth") <= NARROW["width"]
        dead = run("jobs list")
        assert ("letters" in dead, "parcels" in dead) == (True, False)
        run("resume")
        assert not group.status().paused
        with pytest.raises(subprocess.CalledProcessError):
            run("trigger")
        assert len(runs) == 2
        assert "to be retried" in run("feeds retry")
        assert "retired" in run("forget 'Bob", " --yes")
        assert str(SHOW_ALL_LIMIT) in run("forget --unused-for", " --yes")


def test_detail_lines_use_the_readers_time_zone_but_commands_keep_theirs(browser, visit):
    at = int(time.time())
    sample = idle_job("bill", at, work="failed", failures=1)
    with serve_rows(lambda now: replace(sample(now), lock_succeeded=at - 60)) as url:
        job = group_of(visit(url, page=browser.new_page(timezone_id="Etc/GMT-9")), "bill")
        job.locator("summary").click()
        local = datetime.fromtimestamp(at - 60 + 9 * 3600, UTC)
        expect(job.locator(".lines li", has_text="last successful run")).to_contain_text(f" {local:%H:%M:%S}")
        expect(job.locator(".lines code")).to_contain_text(f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%SZ}")


def test_command_stays_selected_while_its_sentence_changes(visit):
    def publish(seconds_ahead):
        now = time.time()
        history.update([idle_job("bill", now, tick=round(1000 * (now + seconds_ahead)))(now)], now)
        parts.publish("store", history.to_json(now), now)

    history, parts = History(), PageParts()
    publish(600.5)
    with serving(Dashboard(parts), "127.0.0.1", 0) as port:
        page = visit(f"http://127.0.0.1:{port}/")
        assert copy(page, "forget") == "politics forget bill"
        for minutes in (9, 8):
            publish(60 * minutes + 1)
            expect(page.locator("#now")).to_contain_text(f"is {minutes} min")
            assert page.evaluate("getSelection().toString()") == "politics forget bill"


@pytest.mark.parametrize("size", [None, NARROW], ids=["desktop", "phone"])
def test_only_a_resumable_job_has_a_progress_bar(visit, size):
    def export(now):
        running = row("export", since=now, sign=now)(now)
        return replace(running, lease=replace(running.lease, progress=ItemProgress(5120, 412, 1000)))

    with serve_rows(export, idle_job("bill", time.time())) as url:
        page = visit(url, size=size)
        progress = group_of(page, "export").locator(".progress")
        expect(progress).to_have_text("412 of 1,000 items done")
        expect(progress.locator("progress")).to_be_visible()
        assert progress.locator("progress").evaluate("bar => bar.position") == pytest.approx(0.412)
        expect(group_of(page, "bill").locator(".progress")).to_be_hidden()
