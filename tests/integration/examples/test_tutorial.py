"""The tutorial, followed step by step: its programs as they stand there, with shorter times."""

import re
import signal
import sys
from pathlib import Path

import pytest

from tests.support.commands import politics
from tests.support.processes import ROOT, running, suspend

STEPS = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/quickstart.md").read_text(), re.MULTILINE | re.DOTALL)
RUN = (sys.executable, "-c", "from politics.cli import main; main()", "run", "billing.py:Billing")
QUICK = (*RUN, "--lease-ttl", "1")  # where a leader is replaced


@pytest.fixture(autouse=True)
def tutorial(tmp_path: Path, old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in an empty folder, and name a store as the tutorial does."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("POLITICS_STORE", old_store)


def test_when_the_leader_is_killed_the_other_worker_goes_on() -> None:
    """Steps 2 and 3: two workers, one leads, and the other one after it."""
    Path("billing.py").write_text(STEPS[0])
    with running(*QUICK) as first:
        first.line("writing bills, iteration 1")
        with running(*QUICK) as second:
            second.line("waiting to be elected")
            first.kill()
            second.line("writing bills, iteration ")


def test_a_tick_can_be_run_without_waiting_for_it() -> None:
    """Step 4: the next minutes are shown, and `politics trigger` has one billed now."""
    Path("billing.py").write_text(STEPS[1])
    assert politics("next", "billing.py:Billing", "-n", 3).out.count("CE") == 3
    with running(*RUN) as worker:
        worker.line("elected leader")
        assert "has run it" in politics("trigger", "billing").out  # "as …", unless a minute has just begun
        worker.line("writing the bills of 2")


def test_the_bill_of_a_leader_that_was_paused_is_refused() -> None:
    """Step 5: paused in its work, the first leader wakes up beside the second one, and writes nothing."""
    Path("billing.py").write_text(STEPS[2])
    with running(*QUICK, "--schedule", "* * * * * *") as first:
        first.line("writing the bill of")
        suspend(first.popen)
        with running(*QUICK, "--schedule", "* * * * * *") as second:
            second.line("is in the ledger")
            first.popen.send_signal(signal.SIGCONT)
            first.line("StaleFence: ledger: fence")
            assert not any("is in the ledger" in line for line in first.lines)
