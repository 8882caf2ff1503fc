"""`politics lock` under cron, with each store."""

import os
import subprocess
import sys
from pathlib import Path

from election import Lock
from election.clock import wall_ms
from election.locks.rules import LAST_SUCCESS_KEY
from tests.contract.conftest import Stores, each_store
from tests.support.waiting import DEADLINE


@each_store(lambda kind: kind.shared)
def test_skipped_cron_job_prints_nothing(stores: Stores) -> None:
    """cron emails any output, and provides no terminal, home directory or shell variables."""
    with Lock("report", store=stores.client(), ttl=3.0) as term:
        term.proclaim({LAST_SUCCESS_KEY: wall_ms()})
    line = f"{Path(sys.executable).parent}/politics lock report --once-per 1d --quiet --store '{stores.url}' -- true"
    variables = {"HOME": "/nonexistent", "LOGNAME": "nobody", "PATH": "/usr/bin:/bin", "SHELL": "/bin/sh"}
    inherited = ("PYTHONPATH", "LD_PRELOAD")  # the second may shift the clock
    variables |= {"MAILTO": "root"} | {name: os.environ[name] for name in inherited if name in os.environ}
    skipped = subprocess.run(
        ["/bin/sh", "-c", line],
        env=variables,
        cwd="/",
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
        text=True,
        timeout=DEADLINE,
    )
    assert (skipped.returncode, skipped.stdout) == (77, "")
