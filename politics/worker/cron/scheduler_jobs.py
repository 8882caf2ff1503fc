"""Finds a `Scheduler`'s jobs in the store. A scheduler has no record itself: each job has a lease `SCHEDULER/JOB`."""

from election import Register, look
from election.errors import BadRecord
from election.record import is_retired
from politics.worker.cron.job_list import read_job_list
from politics.worker.cron.state import read_note


def scheduler_jobs(register: Register, name: str) -> list[str]:
    """Return the lease names of a scheduler's jobs, or none if `name` is a group itself.

    A listed job counts even while its record is missing or unreadable, so that callers can report that.

    Raises:
        StoreUnavailable: the store, or one of its servers, is unreachable.
    """
    try:
        if look(register, name) is not None:
            return []
    except BadRecord:
        return []
    listed = read_job_list(register, name)
    # Releases up to 0.4.0 write no list, so ask the store too.
    unlisted = {lease for lease in register.names() or () if lease.startswith(f"{name}/")} - listed
    jobs = [job for job in listed if not _is_retired(register, job)]
    jobs += [lease for lease in unlisted if _is_job_of(register, lease, name)]
    return sorted(jobs)


def _is_retired(register: Register, job: str) -> bool:
    try:
        record = look(register, job)
    except BadRecord:
        return False
    return record is not None and is_retired(record)


def _is_job_of(register: Register, lease: str, scheduler: str) -> bool:
    """Return whether a lease is a job of this scheduler. `shop/eu/bill` may belong to `shop` or to `shop/eu`."""
    try:
        record = look(register, lease)
    except BadRecord:
        return False
    if record is None or is_retired(record):
        return False
    tick = read_note(record.note)
    if tick is None:
        return False
    if tick.owner:  # the length of the owner's name, which is a prefix of the lease name; see `Tick.owner`
        return tick.owner == len(scheduler)
    # The record names no owner, as with `announce=False`. The job is ours unless another possible owner lists it.
    possible_owners = [lease[:end] for end in range(1, len(lease)) if lease[end] == "/"]
    others = [owner for owner in possible_owners if owner != scheduler]
    return not any(lease in read_job_list(register, other) for other in others)
