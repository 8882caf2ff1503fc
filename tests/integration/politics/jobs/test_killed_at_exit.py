"""`politics work --processes` exits with status 124 if it has to kill one of its processes."""

import signal

from politics.jobs.tasks import processes
from politics.jobs.tasks.processes import WorkerProcesses
from politics.runtime.life_cycle import stop_life_cycles
from tests.support.waiting import DEADLINE, until


class StalledAfterKill(WorkerProcesses):
    """As on a busy host, the thread that kills the processes continues only after the others have ended."""

    def _send(self, signum):
        super()._send(signum)
        if signum == signal.SIGKILL:
            self.thread.join(DEADLINE)


def test_kill_is_reported_even_if_the_process_is_reaped_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr(processes, "RELEASE_SECONDS", 0.0)
    ready = tmp_path / "ready"
    children = StalledAfterKill(["sh", "-c", f"trap '' TERM; touch '{ready}'; exec cat"], count=1, grace=0.0)
    children.begin()
    until(ready.exists)
    stop_life_cycles([children], "asked to stop")
    assert isinstance(children.failure, SystemExit)
    assert children.failure.code == 124
