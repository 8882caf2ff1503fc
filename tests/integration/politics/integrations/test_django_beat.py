"""`LeaderScheduler` against django-celery-beat's own scheduler. The simulation is in `django_beat`."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.nightly


@pytest.mark.parametrize("times", ["aware", "naive"])
def test_beats_that_take_turns_send_what_plain_beat_sends(times: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", f"{__package__}.django_beat", times, str(tmp_path / "beat.db")]
    finished = subprocess.run(command, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr
    assert "Traceback" not in finished.stderr
    assert "unable to open database" in finished.stderr
    sent = json.loads(finished.stdout)
    assert sent["ours"] == sent["plain"]
    assert sent["ours"]["added clocked just now"] == [2]
    assert sent["ours"]["first solar"] == [20]
    assert sent["upgrade"] == {"overdue": "2026-03-15T22:10:00+00:00"}

    late = sent["late"]["first"]
    assert sent["late"]["repeat"] == late
    assert late.pop("solar").startswith("2026-03-16T00:04:2")
    assert late == {
        "interval": "2026-03-15T23:55:20+00:00",
        "starts later": "2026-03-15T23:45:50.500000+00:00",
        "overdue": "2026-03-15T23:35:20+00:00",
        "several": "2026-03-16T00:24:20+00:00",
        "runs once": "2026-03-15T23:52:20+00:00",
        "crontab": "2026-03-16T00:05:00+00:00",
        "clocked": "2026-03-15T23:46:20+00:00",
    }
