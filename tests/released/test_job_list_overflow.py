"""The overflow mark of a job list keeps its format, and 1.2.0, which does not know it, works beside it."""

import contextlib
import json
import random

from election import Candidate, open_register
from election.clock import SystemClock
from politics.worker.cron.job_list import JobListWriter, read_job_list
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from tests.released import run_released

MARK_KEY = "\tjobs-8d9001d32c6a703d95921a77115050f3-overflow"
"""The mark of the scheduler `shop`."""
JOBS = ["shop/bill", "shop/mail"]

LIST_ONE_JOB_AND_SHOW_STATUS = """
import sys
from election import open_register
from election.clock import SystemClock
from politics.cli import main
from politics.worker.cron.job_list import JobListWriter

JobListWriter(open_register(sys.argv[-1]), "shop", {"shop/bill"}, SystemClock()).check_if_due()
main()
"""


def test_older_release_ignores_and_keeps_the_mark(old_store, tmp_path):
    too_many = {f"shop/{random.Random(number).randbytes(36).hex()}" for number in range(2000)}
    with contextlib.closing(open_register(old_store)) as register:
        for job in JOBS:
            Candidate(register, job).campaign(plan=lambda _view: {"tick": 1_764_036_000_000, "work": "ran"}).resign()
        JobListWriter(register, "shop", too_many.union(JOBS), SystemClock()).check_if_due()

        words = ["status", "--json", "--store", old_store]
        rows = json.loads(run_released("1.2.0", LIST_ONE_JOB_AND_SHOW_STATUS, *words, folder=tmp_path))
        groups = {row["group"] for row in rows}  # mDNS may add those of other tests
        assert groups >= set(JOBS)
        assert not any(group.endswith("-overflow") for group in groups)

        assert register.shard("shop").read(MARK_KEY).data == b"1"
        assert read_job_list(register, "shop") == {"shop/bill"}
        assert scheduler_jobs(register, "shop") == JOBS
