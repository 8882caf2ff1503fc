"""The `isolate_runs` column of `test_health.py` and `test_observers.py`, whose fake clock runs jobs in threads."""

import os
import signal
from pathlib import Path

import pytest

from politics import Group, TokenWorker
from politics.health.local import local_report
from politics.monitoring.metrics import Metrics
from politics.runtime.daemon import subscribe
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
            case "keeps a diary":
                with self.behaviour.with_name("diary").open("a") as diary:
                    print(os.getpid(), file=diary)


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


def test_metrics_and_history_match_what_the_processes_did(old_store: str, tmp_path: Path) -> None:
    worker = Bill(store=old_store, sticky=True, finish_on_stop=True, grace=60, lease_ttl=60)
    worker.behaviour = tmp_path / "behaviour"
    worker.behaviour.write_text("keeps a diary")
    metrics = Metrics("bill", report=lambda: local_report(worker, "bill"))
    subscribe(worker, metrics.see)

    def runs_done() -> float:
        return metrics.registry.get_sample_value("politics_slots_total", {"group": "bill", "result": "done"}) or 0

    with worker:
        until(lambda: runs_done() >= 2)
        assert (metrics.leads, metrics.store_reachable) == (True, True)
    assert not metrics.leads
    outcomes = [run.outcome for run in Group("bill", store=old_store).history()]
    assert runs_done() == outcomes.count("done") == len((tmp_path / "diary").read_text().split())
