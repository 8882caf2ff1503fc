"""The workers of the quickstart and the TokenWorker guide, run with shorter timings."""

import signal
import sys
from pathlib import Path

import pytest

from tests.support.commands import politics
from tests.support.documentation import blocks
from tests.support.processes import ROOT, running, suspend

RUN = (sys.executable, "-c", "from politics.cli import main; main()", "run", "mailer.py")
QUICK = (*RUN, "--lease-ttl", "1")  # for tests with a failover


@pytest.fixture(autouse=True)
def tutorial(tmp_path: Path, old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in an empty directory, with a store of its own."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("POLITICS_STORE", old_store)


def save_mailer(page: str, containing: str) -> None:
    (code,) = [block for block in blocks(ROOT / "docs" / page) if containing in block]
    Path("mailer.py").write_text(code)


def test_standby_takes_over_when_the_leader_is_killed() -> None:
    save_mailer("quickstart.md", "class Mailer")
    with running(*QUICK) as first:
        first.line("Dear Bob")
        with running(*QUICK) as second:
            second.line("waiting to be elected")
            first.kill()
            second.line("Dear Bob")


def test_next_lists_ticks_and_trigger_runs_one() -> None:
    save_mailer("token-worker.md", "Europe/Berlin")
    assert politics("next", "mailer.py", "-n", 3).out.count("CE") == 3
    with running(*RUN) as worker:
        worker.line("elected leader")
        assert politics("trigger", "mailer").status == 0
        worker.line("sending the letters of 2")


def test_outbox_rejects_a_paused_leader() -> None:
    Path("mailer.py").write_text((ROOT / "examples/outbox.py").read_text())
    # `politics run` would restart a tenth of a lease after the freeze, which can be sooner than the job's write.
    start = "mailer.Mailer(lease_ttl=1, schedule='* * * * * *').start()"
    application = f"import logging, threading, mailer; logging.basicConfig(); {start}; threading.Event().wait()"
    with running(sys.executable, "-c", application) as first:
        first.line("writing the letter of")
        suspend(first.popen)
        with running(*QUICK, "--schedule", "* * * * * *") as second:
            second.line("is in the outbox")
            first.popen.send_signal(signal.SIGCONT)
            first.line("StaleFence: outbox:")
            assert not any("is in the outbox" in line for line in first.lines)
