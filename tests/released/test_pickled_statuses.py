"""A status or a peer that one release has pickled loads intact in the other."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.released import packages_of
from tests.released.statuses import cache
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

SAMPLES = Path(cache.__file__).parent


@pytest.mark.parametrize("release", ["0.8.0", "0.9.0"])
def test_released_pickles_load_intact(release):
    shop, _, (peer,), _ = cache.verify(SAMPLES / f"{release}.pickle")
    (lease,) = shop.leases
    assert (lease.paused, lease.future_tick_ms, lease.retired) == (True, None, False)
    assert "rival" not in peer.properties()


def test_release_0_9_0_loads_todays_pickles(tmp_path):
    for packages, action in ((ROOT, "write"), (packages_of("0.9.0"), "verify")):
        env = os.environ | {"PYTHONPATH": str(packages)}
        command = [sys.executable, cache.__file__, action, "cache.pickle"]
        subprocess.run(command, cwd=tmp_path, env=env, check=True, timeout=DEADLINE)


def test_class_of_a_rejected_command_is_found_without_an_import():
    """Celery rebuilds a task's exception from `sys.modules`, and otherwise invents a class."""
    program = """if True:
        import sys
        from politics import ElectionError, Group
        try:
            Group("no such job", store="memory://").trigger()
        except ElectionError as error:
            kind = type(error)
        assert getattr(sys.modules[kind.__module__], kind.__qualname__) is kind
    """
    subprocess.run([sys.executable, "-W", "error", "-c", program], cwd=ROOT, check=True, timeout=DEADLINE)
