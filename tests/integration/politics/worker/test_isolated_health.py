"""The `isolate_runs` column of the unit tests' `test_health.py`, whose fake clock would run the job in a thread."""

import os
import signal
from pathlib import Path

import pytest

from politics import Group, TokenWorker
from politics.health.local import local_report
from tests.support.waiting import until


class Bill(TokenWorker):
    group = "bill"
    iteration_length = 0.5
    lease_ttl = 3
    grace = 0.1
    announce = False
    isolate_runs = True
    behaviour: Path

    def perform(self, term: object) -> None:
        match self.behaviour.read_text():
            case "raises":
                raise ConnectionError("the warehouse is down")
            case "crashes":
                os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.parametrize(("fault", "keyword"), [("raises", "warehouse"), ("crashes", "SIGKILL")])
def test_observers_agree_on_failure_recovery_and_pause(tmp_path: Path, fault: str, keyword: str) -> None:
    store = f"sqlite:///{tmp_path}/leases.db"
    group = Group("bill", store=store)
    worker = Bill(store=store)
    worker.behaviour = tmp_path / "behaviour"
    worker.behaviour.write_text(fault)

    def all_report(*reasons: str) -> bool:
        report = local_report(worker, "bill")
        if report is None:
            return False
        verdicts = (report.problems, group.status().problems)
        return all(tuple(problem.reason for problem in problems) == reasons for problems in verdicts)

    worker.start()
    try:
        until(lambda: all_report("failing"))
        assert any(keyword in problem.text for problem in group.status().problems)
        worker.behaviour.write_text("works")
        until(all_report)
        group.pause()
        until(lambda: all_report("paused"))
    finally:
        worker.stop()
