"""Finds a `Scheduler`'s jobs in the store. A scheduler has no record itself: each job has a lease `SCHEDULER/JOB`."""

import contextlib

from election import Register, look
from election.errors import BadRecord
from election.record import is_retired
from politics.worker.cron.state import read_note


def scheduler_jobs(register: Register, name: str) -> list[str]:
    """Return the lease names of a scheduler's jobs; none if `name` is a group itself, or the store cannot list them."""
    jobs = []
    with contextlib.suppress(BadRecord):
        if look(register, name) is None:
            jobs = sorted(job for job in register.names() or () if job.startswith(f"{name}/"))
    return [job for job in jobs if _is_scheduled(register, job)]


def _is_scheduled(register: Register, group: str) -> bool:
    try:
        record = look(register, group)
    except BadRecord:
        return False
    return record is not None and read_note(record.note) is not None and not is_retired(record)
