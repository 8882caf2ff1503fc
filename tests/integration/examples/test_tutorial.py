"""The quickstart's code blocks, run step by step with shorter timings."""

import re
import signal
import sys
from pathlib import Path

import pytest

from tests.support.commands import politics
from tests.support.processes import ROOT, running, suspend

STEPS = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/quickstart.md").read_text(), re.MULTILINE | re.DOTALL)
RUN = (sys.executable, "-c", "from politics.cli import main; main()", "run", "billing.py:Billing")
QUICK = (*RUN, "--lease-ttl", "1")  # for tests with a failover


@pytest.fixture(autouse=True)
def tutorial(tmp_path: Path, old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in an empty directory, with the store configured as in the quickstart."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("POLITICS_STORE", old_store)


def test_standby_takes_over_when_the_leader_is_killed() -> None:
    Path("billing.py").write_text(STEPS[0])
    with running(*QUICK) as first:
        first.line("writing bills, iteration 1")
        with running(*QUICK) as second:
            second.line("waiting to be elected")
            first.kill()
            second.line("writing bills, iteration ")


def test_next_lists_ticks_and_trigger_runs_one() -> None:
    Path("billing.py").write_text(STEPS[1])
    assert politics("next", "billing.py:Billing", "-n", 3).out.count("CE") == 3
    with running(*RUN) as worker:
        worker.line("elected leader")
        assert politics("trigger", "billing").status == 0
        worker.line("writing the bills of 2")


def test_ledger_rejects_a_paused_leader() -> None:
    Path("billing.py").write_text(STEPS[2])
    with running(*QUICK, "--schedule", "* * * * * *") as first:
        first.line("writing the bill of")
        suspend(first.popen)
        with running(*QUICK, "--schedule", "* * * * * *") as second:
            second.line("is in the ledger")
            first.popen.send_signal(signal.SIGCONT)
            first.line("StaleFence: ledger:")
            assert not any("is in the ledger" in line for line in first.lines)
