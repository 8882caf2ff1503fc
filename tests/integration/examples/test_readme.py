"""The README's examples run as pasted on one host. `tests/integration/platforms` repeats these tests elsewhere."""

import re
import signal

import pytest

from tests.support import readme
from tests.support.readme import paste as paste

pytestmark = pytest.mark.entry_point


@pytest.mark.multicast
def test_worker_leads_and_status_shows_it(paste):
    readme.check_worker_leads_and_status_shows_it(paste)


def test_scheduler_runs_its_job(paste):
    readme.check_scheduler_runs_its_job(paste)


def test_resumable_job_does_its_items(paste):
    paste("politics run reminders.py --store local://").line("reminding customer 100")


def test_standby_takes_over_the_task(paste):
    command = "POLITICS_STORE=local:// python payments.py"
    leader = paste(command)
    leader.line("looking for payments")
    standby = paste(command)
    leader.popen.send_signal(signal.SIGINT)
    standby.line("looking for payments")


def test_lock_is_taken(paste):
    status, output = paste("POLITICS_STORE=local:// python stocktake.py").result()
    assert status == 0
    assert "counting the stock" in output


def test_pasted_programs_share_no_name_with_the_readers_copies(paste, tmp_path):
    pasted = "".join(path.read_text() for path in tmp_path.glob("*.py"))
    original_name = re.compile(r'["/](mailer|shop|payments|office)["/]')
    assert set(original_name.findall(readme.README)) == {"mailer", "shop", "payments", "office"}
    assert original_name.findall(pasted) == []


@pytest.mark.multicast
def test_lookup_and_borrow(paste):
    readme.check_lookup_and_borrow(paste)
