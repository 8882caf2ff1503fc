"""The dashboard acts only on what it has shown, and its rows say what happened. Tested in a real browser."""

import contextlib
import os
import re
import signal
import sys
import time

import pytest
from playwright.sync_api import expect

from discovery import Registry
from election import Candidate, LeasePolicy, Lock, look, open_register
from politics import Group
from politics.jobs import Queue
from politics.ops.dashboard.app import Dashboard
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.server import serving
from politics.ops.dashboard.sources import MAX_DEAD_LETTERS
from politics.ops.dashboard.timeline import History
from tests.support.commands import politics
from tests.support.dashboard import NARROW, NO_DISCOVERY, TOKEN, confirm, dashboard, group_of, queue, serve_rows
from tests.support.overview import idle_job, row, run
from tests.support.processes import running
from tests.support.waiting import DEADLINE, until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

SCHEDULER = """
import sys
from pathlib import Path
from politics import Retry, Scheduler

jobs = Scheduler("shop", store=sys.argv[1], lease_ttl=60)
end = Path(sys.argv[2])

@jobs.manual
def export(term):
    while not end.exists():
        term.lost.wait(0.05)
        term.check()
    end.unlink()

@jobs.manual(on_error=Retry(backoff="1d"))
def bill():
    raise OSError("no stamps")

jobs.run()
"""


@pytest.fixture
def register(old_store):
    with contextlib.closing(open_register(old_store)) as opened:
        yield opened


@pytest.fixture
def open_page(old_store, visit):
    with contextlib.ExitStack() as stack:

        def start(*arguments, **options):
            command = dashboard(*arguments, "--store", old_store, "--port", 0, POLITICS_TOKEN=TOKEN, **NO_DISCOVERY)
            _, url = stack.enter_context(command)
            return visit(url, **options)

        yield start


@pytest.fixture
def shop(old_store, register, tmp_path):
    """A scheduler whose job `export` runs until the file `end` appears."""
    with running(sys.executable, "-c", SCHEDULER, old_store, tmp_path / "end", env=NO_DISCOVERY) as process:
        for job in ("shop/export", "shop/bill"):
            until(lambda job=job: (record := look(register, job)) and record.note, job)
        yield process


def expanded(page, name):
    group = group_of(page, name)
    group.locator("summary").click()
    return group


def dead_letters(url, name, errors, key=None):
    with Queue(url, name, retries=0) as jobs:
        for error in errors:
            jobs.put(error, key=key)
            with jobs.claim(DEADLINE):
                raise ValueError(error)


def test_cancel_is_refused_once_its_run_has_ended(shop, register, open_page, tmp_path):
    def current_run():
        (lease,) = export.status().leases
        return lease.running and lease.run_id

    export = Group("shop/export", store=register)
    export.trigger()
    first = until(current_run)
    page = open_page()
    job = expanded(page, "shop/export")
    job.get_by_role("button", name="Cancel").click()
    export.trigger()
    (tmp_path / "end").touch()
    until(lambda: current_run() not in (False, first))
    assert "nothing was canceled" in confirm(page)
    assert "cancel" not in look(register, "shop/export").orders

    page.reload()
    expanded(page, "shop/export")
    expect(job.locator(".last")).to_contain_text("done")
    expect(job.locator(".state")).to_have_text("running")
    job.get_by_role("button", name="Cancel").click()
    assert "stop" in confirm(page)
    expect(job.locator(".last")).to_contain_text("canceled")
    expect(job.locator("summary")).to_be_focused()  # its Cancel button has gone


def test_hand_over_is_refused_once_its_run_has_ended(shop, register, open_page, tmp_path):
    def current_term():
        (lease,) = export.status().leases
        return lease.running and lease.fence

    export = Group("shop/export", store=register)
    export.trigger()
    first = until(current_term)
    page = open_page()
    job = expanded(page, "shop/export")
    job.get_by_role("button", name="Hand over").click()
    expect(page.locator("#question")).to_contain_text("the run of shop/export")
    export.trigger()
    (tmp_path / "end").touch()
    until(lambda: current_term() not in (False, first))
    assert "nothing was done" in confirm(page)
    assert not look(register, "shop/export").asked

    expect(job.locator(".last")).to_contain_text("done")
    expect(job.locator(".state")).to_have_text("running")
    job.get_by_role("button", name="Hand over").click()
    assert re.fullmatch(r"Asked .* to hand over\.", confirm(page))
    expect(job.locator(".runs tr.interrupted")).to_have_count(1)


@pytest.mark.parametrize("tool", ["dashboard", "command"])
def test_hand_over_of_a_paused_job_says_that_its_run_is_not_rerun(shop, old_store, register, open_page, tool):
    def is_running():
        return export.status().leases[0].running

    export = Group("shop/export", store=register)
    export.trigger()
    until(is_running)
    export.pause()
    if tool == "command":
        assert "not be rerun" in politics("resign", "shop/export", "--store", old_store).out
    else:
        page = open_page()
        expanded(page, "shop/export").get_by_role("button", name="Hand over").click()
        expect(page.locator("#question")).to_contain_text("not be rerun")
        assert "not be rerun" in confirm(page)
    until(lambda: export.status().leases[0].work == "interrupted")
    assert not is_running()


def test_run_now_waits_for_a_worker_that_has_stopped(make_stage, old_store, open_page):
    stage = make_stage(old_store, group=f"hourly {os.getpid()}", iteration_length=3600.0, seconds=0.0, lease_ttl=60.0)
    (worker,) = stage.start()
    stage.wait("slot")
    worker.send(signal.SIGTERM)
    worker.wait()
    name = stage.options["group"]
    page = open_page(name)
    job = expanded(page, name)
    expect(job.locator(".state")).to_have_text("no leader")
    job.get_by_role("button", name="Run now").click()
    assert "No worker" in confirm(page)
    expect(job.locator(".pending")).to_have_text("trigger pending")


def test_pending_retry_can_be_canceled_and_a_second_trigger_is_not_claimed(shop, register, open_page):
    page = open_page()
    job = expanded(page, "shop/bill")
    job.get_by_role("button", name="Run now").click()
    assert "Triggered" in confirm(page)
    expect(job.locator(".state")).to_have_text("retrying")
    job.get_by_role("button", name="Cancel").click()
    confirm(page)
    expect(job.locator(".lines")).not_to_contain_text("retry pending")

    assert shop.stop() == 0
    answers = []
    for _ in range(2):
        job.get_by_role("button", name="Run now").click()
        answers.append(confirm(page))
    assert not any("Triggered" in answer for answer in answers)
    assert "No worker" in answers[0]
    assert "pending" in answers[1]


def test_held_retry_of_a_job_without_progress_is_shown_and_can_be_hurried(shop, register, open_page):
    page = open_page()
    job = expanded(page, "shop/bill")
    bill = Group("shop/bill", store=register)
    bill.trigger()
    expect(job.locator(".state")).to_have_text("retrying")
    bill.pause()
    expect(job.locator(".pending")).to_have_text("retry held")
    assert "politics trigger" not in page.inner_text("body")
    job.get_by_role("button", name="Retry", exact=True).click()
    expect(page.locator("#question")).to_contain_text("from the top")
    confirm(page)
    expect(job.locator(".runs tr.failed")).to_have_count(2)


def test_hand_over_is_refused_once_another_process_leads(make_stage, old_store, register, open_page):
    stage = make_stage(old_store, group=f"orders {os.getpid()}", lease_ttl=60.0)
    (leader,) = stage.start()
    stage.elected()
    name = stage.options["group"]
    page = open_page(name)
    expanded(page, name).get_by_role("button", name="Hand over").click()
    leader.send(signal.SIGTERM)
    leader.wait()
    with Candidate(register, name, LeasePolicy(ttl=60)).campaign(timeout=DEADLINE):
        assert "no longer the leader" in confirm(page)
        assert not look(register, name).asked


def test_lock_has_no_hand_over(register, open_page):
    with Lock("backup", store=register, ttl=60):
        lock = expanded(open_page(), "backup")
        expect(lock.locator("table.led")).to_be_visible()
        expect(lock.get_by_role("button")).to_have_count(0)


def test_focus_stays_on_the_button_after_an_action_by_keyboard(shop, open_page):
    page = open_page()
    page.evaluate("token => sessionStorage.setItem('token', token)", TOKEN)
    job = expanded(page, "shop/bill")
    job.get_by_role("button", name="Pause").focus()
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Yes").press("Enter")
    expect(job.locator(".state")).to_have_text("paused")
    expect(page.get_by_role("button", name="Close")).to_be_focused()
    page.keyboard.press("Enter")
    expect(job.get_by_role("button", name="Resume")).to_be_focused()


def test_each_queue_lists_its_dead_letters_and_says_how_many_are_left_out(open_page, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    dead_letters(url, "invoices", ["no such customer"])
    dead_letters(url, "letters", ["no stamps"] * (MAX_DEAD_LETTERS + 5))
    page = open_page("--jobs", url)
    expect(page.locator(".letters li")).to_contain_text(["no stamps", "no such customer"])
    expect(page.locator(".omitted li")).to_contain_text(["letters has 5 older"])


def test_retry_says_why_a_dead_letter_was_left(open_page, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    dead_letters(url, "letters", ["no stamps"], key="ann")
    with Queue(url, "letters") as letters:
        letters.put("again", key="ann")
    page = open_page("--jobs", url)
    page.get_by_role("button", name="Retry dead").click()
    assert "same key" in confirm(page)


@pytest.mark.parametrize("has_file", [False, True])
def test_job_database_that_does_not_exist_yet_is_only_a_hint(open_page, tmp_path, has_file):
    path = tmp_path / "jobs.db"
    if has_file:
        path.touch()
    page = open_page("--jobs", f"sqlite:///{path}")
    expect(page.locator("#hints")).to_contain_text("no tables yet")
    expect(page.locator("#headline")).to_have_text("No groups found.")
    with Queue(f"sqlite:///{path}", "letters") as letters:
        letters.put("Ann")
    expect(page.locator("#queues")).to_contain_text("letters")
    expect(page.locator("#hints")).not_to_contain_text("no tables yet")
    expect(page.locator("#past li")).to_have_count(0)


def test_buttons_of_a_queue_fit_a_phone(visit):
    busy = queue(queue="reminders-" * 6, dead=12, waiting=123456, done=12345678, oldest=time.time() - 4000)
    with serve_rows(row("a"), queues=[busy], letters=[], wrong=[], past=[]) as url:
        buttons = visit(url, size=NARROW).locator("#queues button")
        expect(buttons).to_have_count(2)
        for button in buttons.all():
            box = button.bounding_box()
            assert 0 <= box["x"] <= NARROW["width"] - box["width"]


def test_page_without_its_server_does_not_count_down_to_a_run(visit):
    with serve_rows(idle_job("bill", time.time())) as url:
        next_run = group_of(visit(url), "bill").locator(".next")
        expect(next_run).to_contain_text("in 2 h")
    expect(next_run).to_have_text("")


def test_failing_worker_names_the_host_where_it_failed(visit):
    at = time.time()
    failed = row("sync", host="web1", since=at, sign=at, failures=3, runs=[run(at - 9, "failed", host="web2")])
    with serve_rows(failed) as url:
        group = group_of(visit(url), "sync")
        expect(group.locator(".last")).to_contain_text(re.compile("failed.* on web2"))
        expect(group.locator(".leader")).to_contain_text("web1")


def test_gap_after_a_kill_is_not_shown_on_the_handover_before_it(visit):
    """The second leader dies before its first renewal, so both leaderships end at the same moment."""
    start = time.time() - 30
    history = History()
    for pid, elected, polled in [(1, 0, 1), (2, 1.5, 2), (2, 1.5, 12), (3, 12.5, 13)]:
        history.update([row(pid=pid, since=start + elected, sign=start + elected)(start + polled)], start + polled)
    parts = PageParts()
    parts.publish("store", history.to_json(start + 13), time.time() + 3600)
    with serving(Dashboard(parts), "127.0.0.1", 0) as port:
        gaps = expanded(visit(f"http://127.0.0.1:{port}/"), "mailer").locator("table.led tbody td:nth-child(5)")
        expect(gaps).to_have_text(["", "no leader for 11 s", ""])


def test_time_of_a_loan_has_the_form_of_all_other_times(memcached, visit):
    with Registry(f"lab{os.getpid()}", store=memcached.url, interfaces=["127.0.0.1"]) as lab:
        url = lab.register("Scanner", print)
        command = dashboard("nobody", "--store", memcached.url, "--port", 0, **NO_DISCOVERY)
        with command as (_, address), lab.borrow(url, timeout=DEADLINE):
            loan = visit(address).locator("#services li", has_text=url).locator(".loan")
            expect(loan).to_have_text(re.compile(r" since [^/]*\d\d:\d\d:\d\d$"))
