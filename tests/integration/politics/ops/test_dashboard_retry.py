"""An operator finishes a failed run from the dashboard. Tested in a real browser, against real workers."""

import contextlib
import sys
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect

from politics import Group
from tests.support.dashboard import NARROW, NO_DISCOVERY, TOKEN, confirm, dashboard, group_of
from tests.support.processes import running
from tests.support.waiting import DEADLINE, until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

BAD_KEY = "cy <img src=x> `politics pause` at 2027-01-01T00:00:00Z"
KEYS = ["ann", "bob", BAD_KEY, "dan", "eve"]
MAILER = f"""
import sys
from pathlib import Path
from politics import Retry, Scheduler, TokenWorker, resumable

kind, store, folder = sys.argv[1], sys.argv[2], Path(sys.argv[3])

@resumable(lambda: {KEYS!r})
def mail(key):
    if key == {BAD_KEY!r} and (folder / "bug").exists():
        raise OSError("no stamps")
    with open(folder / "sent", "a") as sent:
        print(key, file=sent)

on_error = Retry(backoff="1d") if kind == "patient" else "done"
if kind == "worker":
    TokenWorker(group="shop/mail", store=store, lease_ttl=60, iteration_length=3600, on_error=on_error).process(mail)
else:
    jobs = Scheduler("shop", store=store, lease_ttl=60)
    jobs.cron(["@start", "0 3 29 2 *"], on_error=on_error)(mail)
    jobs.run()
"""


@pytest.fixture
def bug(tmp_path):
    """The job fails at `BAD_KEY` while this file exists."""
    path = tmp_path / "bug"
    path.touch()
    return path


@pytest.fixture
def sent(tmp_path):
    path = tmp_path / "sent"
    path.touch()
    return lambda: path.read_text().splitlines()


@pytest.fixture
def start(old_store, tmp_path, visit, bug):
    """Start the job and a dashboard, and return the page and the job's expanded row."""
    with contextlib.ExitStack() as stack:

        def start_job(kind, size=None):
            stack.enter_context(running(sys.executable, "-c", MAILER, kind, old_store, tmp_path, env=NO_DISCOVERY))
            command = dashboard("--store", old_store, "--port", 0, POLITICS_TOKEN=TOKEN, **NO_DISCOVERY)
            _, url = stack.enter_context(command)
            page = visit(url, size=size)
            job = group_of(page, "shop/mail")
            job.locator("summary").click()
            return page, job

        yield start_job


@pytest.mark.parametrize(("kind", "size"), [("scheduler", None), ("worker", NARROW)], ids=["desktop", "phone"])
def test_failed_run_is_finished_with_the_button(start, bug, sent, kind, size):
    page, job = start(kind, size)
    retry = job.get_by_role("button", name="Retry (3 items left)")
    expect(job.locator(".progress")).to_have_text("2 of 5 items done")
    expect(job.locator("summary .item")).to_contain_text(BAD_KEY)
    expect(job.locator(".runs tr.failed")).to_contain_text(BAD_KEY)
    expect(job.locator(".lines code")).to_contain_text("politics retry shop/mail")
    expect(job.locator("img")).to_have_count(0)
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")

    retry.click()  # too early
    confirm(page)
    expect(job.locator(".runs tr.failed")).to_have_count(2)
    bug.unlink()
    retry.click()
    expect(page.locator("#question")).to_contain_text("2 of 5")
    assert "Retry requested" in confirm(page)
    expect(job.locator(".runs tr.done")).to_contain_text("retry")
    expect(page.locator("#headline")).to_have_text("Nothing needs your attention.")
    expect(job.get_by_role("button", name="Retry")).to_have_count(0)
    expect(job.locator("summary .item")).to_be_hidden()
    assert sent() == KEYS


def test_run_now_discards_only_the_progress_that_it_has_asked_about(start, bug, sent, old_store):
    bug.unlink()
    page, job = start("scheduler")
    expect(job.locator(".last")).to_contain_text("done")
    job.get_by_role("button", name="Run now").click()
    assert "first item" not in page.inner_text("#question")
    bug.touch()
    assert not Group("shop/mail", store=old_store).trigger().wait(DEADLINE).ok
    assert "nothing was done" in confirm(page)

    expect(job.locator(".progress")).to_have_text("2 of 5 items done")
    bug.unlink()
    job.get_by_role("button", name="Run now").click()
    expect(page.locator("#question")).to_contain_text("discards the progress of its last run (2 of 5 items done)")
    confirm(page)
    until(lambda: sent() == [*KEYS, *KEYS[:2], *KEYS])


def test_pause_holds_a_pending_retry_which_the_button_then_runs(start, bug, sent):
    page, job = start("patient")
    expect(job.locator(".state")).to_have_text("retrying")
    job.get_by_role("button", name="Pause").click()
    expect(page.locator("#question")).to_contain_text("still being retried")
    confirm(page)
    expect(job.locator(".pending")).to_have_text("retry held")
    expect(job.locator(".lines li", has_text="retry held")).not_to_contain_text("Z")  # it is in the reader's zone
    assert "politics trigger" not in page.inner_text("body")

    bug.unlink()
    job.get_by_role("button", name="Retry (3 items left)").click()
    confirm(page)
    expect(job.locator(".last")).to_contain_text("done")
    expect(job.locator(".state")).to_have_text("paused")
    assert sent() == KEYS


@pytest.mark.parametrize(("kind", "state"), [("scheduler", "failing"), ("patient", "retrying")])
def test_failed_backfill_needs_attention(start, bug, old_store, kind, state):
    bug.unlink()
    page, job = start(kind)
    expect(job.locator(".last")).to_contain_text("done")
    bug.touch()
    Group("shop/mail", store=old_store).trigger(datetime(2024, 2, 29, 3, tzinfo=UTC))
    expect(job.locator(".state")).to_have_text(state)
    expect(page.locator("#now")).to_contain_text("backfill")
    expect(job.get_by_role("button", name="Retry (3 items left)")).to_be_visible()
