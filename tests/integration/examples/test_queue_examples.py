"""The programs of the book on Starling, BackgrounDRb and Delayed Job run, and print what they are about."""

import sys
from pathlib import Path

from politics.jobs import Queue
from tests.support import warm
from tests.support.processes import ROOT, running
from tests.support.waiting import DEADLINE

EXAMPLES = ROOT / "examples"


def example(folder: Path, name: str, *arguments: str) -> list[str]:
    """Run a program in this folder, and return its lines."""
    command = [sys.executable, "-m", "tests.support.programs.warm_parent", str(EXAMPLES / f"{name}.py"), *arguments]
    done = warm.run(command, cwd=folder, capture_output=True, text=True, timeout=DEADLINE, check=True)
    return str(done.stdout).splitlines()


def test_a_letter_is_not_lost_with_its_sender(tmp_path: Path) -> None:
    """One is killed in the middle of a letter, and the next one sends it as its second attempt."""
    lines = example(tmp_path, "jobs/letters")
    assert lines[:3] == ["letter 1 to Ann waits", "letter 2 to Bob waits", "attempt 1 to send a letter to Ann"]
    sent = list(zip(lines[3::2], lines[4::2], strict=True))
    assert sorted(sent) == [  # which is the first depends on when Ann's letter is free again
        ("attempt 1 to send a letter to Bob", "Bob has got a letter"),
        ("attempt 2 to send a letter to Ann", "Ann has got a letter"),
    ]


def test_letters_in_two_terminals(tmp_path: Path) -> None:
    """A sender waits for letters that another process puts."""
    url = f"sqlite:///{tmp_path}/letters.db"
    with (
        running(sys.executable, EXAMPLES / "jobs/letters.py", "send", env={"POLITICS_JOBS": url}) as sender,
        Queue(url, "letters") as letters,
    ):
        letters.put("Cid")
        sender.line("Cid has got a letter")


def test_a_report_is_written_in_the_background(tmp_path: Path) -> None:
    """The program asks for it, goes on, and gets it by its number. What is asked for twice is written once."""
    assert example(tmp_path, "jobs/reports") == [
        "asked twice, written once: True",
        "your report is being written",
        "your report: {'year': 2009, 'income': 20090}",
    ]


def test_methods_are_called_later(tmp_path: Path) -> None:
    """With priorities and times; one that fails for good says why."""
    assert example(tmp_path, "jobs/videos") == [
        "holidays is encoded with 720p",
        "holidays is encoded with 1080p",
        "ann@example.com has got the newsletter",
        "job 4 is a dead letter: ValueError: 'bob' is no address",
    ]


def test_a_queue_is_emptied(tmp_path: Path) -> None:
    """The program shows the sizes, and then each letter."""
    lines = example(tmp_path, "jobs/flush")
    assert lines[:3] == ["letters: 3 wait", "parcels: 1 wait", "all queues: letters parcels"]
    assert lines[3:6] == ["burnt: Ann", "burnt: Bob", "burnt: Cid"]
    assert "waiting=0" in lines[6]
