"""Prometheus evaluates `deploy/alerts.yaml` against the series in `tests/alerts.yaml`."""

import shutil
import subprocess

from tests.support.processes import ROOT


def test_alerts_fire_when_they_should() -> None:
    assert shutil.which("promtool"), "the tests need promtool, which is in Debian's package prometheus"
    done = subprocess.run(["promtool", "test", "rules", ROOT / "tests/alerts.yaml"], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
