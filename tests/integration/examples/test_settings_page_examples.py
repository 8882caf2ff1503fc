"""`examples/web/settings_page`, in a real browser and under gunicorn."""

import contextlib
import re
import shutil
import sqlite3
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Browser, Page, expect

from tests.support.browser import chromium
from tests.support.processes import ROOT, Process, free_port, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("browser")]

APP = ROOT / "examples" / "web" / "settings_page" / "app.py"
BROWSER_ZONE = "Asia/Calcutta"  # Chromium's name for India's zone, which Debian's own database lacks
MARKUP = '"><img/src=x>'

expect.set_options(timeout=1000 * DEADLINE)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as started:
        yield started


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def server(port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Process]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PORT", str(port))
    monkeypatch.setenv("POLITICS_STORE", f"sqlite:///{tmp_path}/leases.db")
    with running(sys.executable, APP) as process:
        process.line("Running on")
        yield process


@pytest.fixture
def page(browser: Browser, server: Process, port: int) -> Iterator[Page]:
    with browser.new_page(timezone_id=BROWSER_ZONE) as opened:
        opened.goto(f"http://127.0.0.1:{port}")
        yield opened


def save(page: Page, cron: str, zone: str | None = None) -> None:
    page.get_by_label("Schedule").fill(cron)
    if zone:
        page.get_by_label("Time zone").fill(zone)
    with page.expect_navigation():
        page.get_by_role("button", name="Save").click()


def update_database(sql: str, *values: object) -> None:
    with contextlib.closing(sqlite3.connect("customers.db")) as database, database:
        database.execute(sql, values)


def test_schedule_is_saved_in_the_browsers_zone_until_another_is_chosen(page: Page) -> None:
    next_runs = page.locator("#next-runs li")
    save(page, "30 8 * * mon")
    expect(page.get_by_label("Time zone")).to_have_value(BROWSER_ZONE)
    expect(next_runs).to_have_text([re.compile("Mon .* 08:30 IST")] * 5)

    save(page, "0 9 * * fri", "Asia/Tokyo")
    expect(page.get_by_label("Time zone")).to_have_value("Asia/Tokyo")
    expect(next_runs).to_have_text([re.compile("Fri .* 09:00 JST")] * 5)

    save(page, "")
    expect(next_runs).to_have_count(0)


def test_invalid_schedule_is_explained_and_not_saved(page: Page) -> None:
    save(page, "30 8 * * mon", "UTC")
    for cron, zone, keyword in [("0 25 * * *", "UTC", "hour"), ("1s", "UTC", "apart"), ("", "Mars/Base", "zone")]:
        save(page, cron, zone)
        expect(page.get_by_role("alert")).to_contain_text(keyword)
        expect(page.get_by_label("Schedule")).to_have_value(cron)
    page.goto(page.url)
    expect(page.get_by_label("Schedule")).to_have_value("30 8 * * mon")


def test_customers_text_stays_text(page: Page) -> None:
    update_database("UPDATE customers SET name = ?", MARKUP)
    for cron, zone in [(MARKUP, "UTC"), ("0 8 * * *", MARKUP)]:
        save(page, cron, zone)
        expect(page.locator("header")).to_contain_text(MARKUP)
        expect(page.get_by_role("alert")).to_contain_text(MARKUP)
        expect(page.get_by_label("Schedule")).to_have_value(cron)
        expect(page.get_by_label("Time zone")).to_have_value(zone)
        expect(page.locator("img")).to_have_count(0)


def test_run_now_appears_in_only_that_customers_last_runs(page: Page, server: Process, port: int) -> None:
    last_runs = page.locator("#last-runs li")
    with page.expect_navigation():  # a reload during that navigation would fail
        page.get_by_role("button", name="Run now").click()
    server.line("sent customer 1")
    until(lambda: page.reload() and last_runs.count(), "the run in the history")
    expect(last_runs).to_have_text([re.compile("done")])

    page.goto(f"http://127.0.0.1:{port}/customers/2")
    expect(last_runs).to_have_count(0)


def test_gunicorn_follows_an_edit_and_serves_the_page_during_an_outage(
    own_memcached: Memcached, port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(shutil.copytree(APP.parent, tmp_path / "app", ignore=shutil.ignore_patterns("*.db")))
    monkeypatch.setenv("POLITICS_STORE", own_memcached.url)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    gunicorn = f"gunicorn app:app --workers 3 --threads 4 --bind 127.0.0.1:{port}"
    client = httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=DEADLINE, follow_redirects=True, trust_env=False)
    with running(sys.executable, "-m", *gunicorn.split()) as process, client:
        try:
            process.line("Listening at")
            assert client.get("/customers/3").status_code == 404
            assert client.get(f"/customers/{10**20}").status_code == 404
            update_database("UPDATE customers SET cron = '1s', zone = 'Asia/Tokyo' WHERE id = 2")
            assert "+09:00" in process.line("sent customer 2")
            assert 'group="reports/send_report/_source"' in client.get("/metrics").text

            own_memcached.stop()
            assert "Reports are unavailable" in client.post("/customers/1/run").text
            assert "was saved" in client.post("/customers/1", data={"cron": "0 8 * * *", "zone": "UTC"}).text
        finally:
            process.stop()  # also stops its worker processes
