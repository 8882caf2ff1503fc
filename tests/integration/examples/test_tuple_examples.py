"""The examples in `examples/tuples`."""

import re
import subprocess
import sys

from tests.support import warm
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

EXAMPLES = ROOT / "examples" / "tuples"


def lines(name: str) -> list[str]:
    command = [sys.executable, str(EXAMPLES / f"{name}.py")]
    return warm.run(command, stdout=subprocess.PIPE, text=True, timeout=DEADLINE, check=True).stdout.splitlines()


def test_counting_with_read_loses_updates() -> None:
    (line,) = lines("counter_with_read")
    output = re.fullmatch(r"counted to (\d+); (\d+) updates were lost", line)
    assert output is not None
    assert int(output[1]) < 50
    assert int(output[1]) + int(output[2]) == 100


def test_counting_with_take_loses_none() -> None:
    assert lines("counter_with_take") == ["counted to 100"]


def test_templates_select_the_oldest_match() -> None:
    assert lines("loggers") == [
        "disk: keeps a week",
        "console: forgets",
        "vault: keeps everything",
        "vault: keeps everything",
        "named: level 1 to 4",
    ]


def test_observer_sees_every_event_in_order() -> None:
    assert lines("observers") == [
        "write: ('service', 'hello')",
        "take: ('service', 'hello')",
        "write: ('service', 'hello')",
        "delete: ('service', 'hello')",
        "close: None",
    ]


def test_tuples_expire_by_duration_or_renewer() -> None:
    *output, eternal, simple = lines("renewing")
    assert (eternal, simple) == ("eternal is still there", "simple is still there")
    lived = [line for line in output if "renewed" in line]
    assert lived == [f"limited renewed, {number} left" for number in (4, 3, 2, 1, 0)]
    gone = dict(
        re.findall(r"(\w+) is gone after (\d+\.\d\d) s", "\n".join(output))
    )  # the order can vary on a slow host
    assert gone.keys() == {"limited", "numeric"}
    assert float(gone["limited"]) >= 0.25
    assert float(gone["numeric"]) >= 0.8


def test_failed_job_is_retried_before_later_jobs() -> None:
    assert lines("jobs") == [
        "job 1 is done",
        "job 2 failed, disk full, and is still there",
        "job 2 is done",
        "job 3 is done",
    ]
