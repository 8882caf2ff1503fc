"""The examples of the guide to resumable jobs continue at the step that has failed."""

import contextlib
import smtplib
import sqlite3
from datetime import timedelta
from unittest.mock import Mock

import pytest

from politics import Group
from politics.testing import FakeTerm
from tests.support.documentation import blocks
from tests.support.processes import ROOT

BILLS, QUEUE, MAILS, STEPS, BATCHES = blocks(ROOT / "docs/resuming.md")


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (BILLS, [f"billing customer {number} for 2030-01-01" for number in (1, 2, 2, 3)]),
        (MAILS, [f"mailing customer {number}" for number in (1, 2, 2, 3)]),
        (STEPS, ["storing today's prices", *["billing customer 7"] * 2, "billing customer 8", "mailing the summary"]),
        (BATCHES, [f"indexing products {ids}" for ids in ("1 to 500", "501 to 1000", "501 to 1000", "1001 to 1200")]),
    ],
    ids=["bills", "mails", "steps", "batches"],
)
def test_example_repeats_only_its_second_item(two_workers, fake_clock, code, expected):
    output = Mock(side_effect=[None, ConnectionError, None, None, None])
    page = {"print": output, "__name__": "guide"}
    exec(code, page)
    fake_clock.advance(timedelta(hours=2, minutes=59))
    two_workers(page["jobs"])
    fake_clock.advance(180)
    assert [call.args[0] for call in output.call_args_list] == expected
    assert Group("shop").status().ok


def test_bad_address_holds_up_nobody():
    output = Mock(side_effect=[None, smtplib.SMTPRecipientsRefused({}), None, None])
    page = {"print": output, "__name__": "guide"}
    exec(MAILS, page)
    page["mail"](FakeTerm())
    lines = [call.args[0] for call in output.call_args_list]
    assert lines[2:] == ["customer 2 has a bad address", "mailing customer 3"]


def test_queue_gets_one_job_for_each_customer(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    page = {"__name__": "guide"}
    exec(QUEUE, page)
    with contextlib.closing(page["queue"]):
        for _attempt in range(2):
            page["queue_reminders"](FakeTerm())
    with contextlib.closing(sqlite3.connect("jobs.db")) as database:
        assert database.execute("SELECT count(*) FROM politics_jobs").fetchall() == [(3,)]
