"""The job queue examples in `examples/jobs`."""

import sys
from pathlib import Path

from politics.jobs import Queue
from tests.support import warm
from tests.support.processes import ROOT, running
from tests.support.waiting import DEADLINE

EXAMPLES = ROOT / "examples"


def example(directory: Path, name: str, *arguments: str) -> list[str]:
    command = [sys.executable, "-m", "tests.support.programs.warm_parent", str(EXAMPLES / f"{name}.py"), *arguments]
    done = warm.run(command, cwd=directory, capture_output=True, text=True, timeout=DEADLINE, check=True)
    return str(done.stdout).splitlines()


def test_letter_is_retried_when_its_sender_is_killed(tmp_path: Path) -> None:
    lines = example(tmp_path, "jobs/letters")
    assert lines[:3] == ["queued letter 1 to Ann", "queued letter 2 to Bob", "attempt 1 to send a letter to Ann"]
    sent = list(zip(lines[3::2], lines[4::2], strict=True))
    assert sorted(sent) == [  # the order depends on when the killed sender's lease expires
        ("attempt 1 to send a letter to Bob", "Bob received a letter"),
        ("attempt 2 to send a letter to Ann", "Ann received a letter"),
    ]


def test_sender_waits_for_letters_from_another_process(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/letters.db"
    with (
        running(sys.executable, EXAMPLES / "jobs/letters.py", "send", env={"POLITICS_JOBS": url}) as sender,
        Queue(url, "letters") as letters,
    ):
        letters.put("Cid")
        sender.line("Cid received a letter")


def test_report_runs_in_the_background_and_is_deduplicated(tmp_path: Path) -> None:
    assert example(tmp_path, "jobs/reports") == [
        "requested twice, written once: True",
        "your report is being written",
        "your report: {'year': 2009, 'income': 20090}",
    ]


def test_methods_are_called_later_and_failures_are_reported(tmp_path: Path) -> None:
    assert example(tmp_path, "jobs/videos") == [
        "holidays is encoded with 720p",
        "holidays is encoded with 1080p",
        "ann@example.com received the newsletter",
        "Job 4 is a dead letter: ValueError: 'bob' is not an email address",
    ]


def test_flush_empties_a_queue(tmp_path: Path) -> None:
    lines = example(tmp_path, "jobs/flush")
    assert lines[:3] == ["letters: 3 waiting", "parcels: 1 waiting", "all queues: letters parcels"]
    assert lines[3:6] == ["discarded: Ann", "discarded: Bob", "discarded: Cid"]
    assert "waiting=0" in lines[6]
