"""Tells `politics cancel` and `politics status` that a canceled job has not stopped.

If a canceled job does not return within `grace`, the leader *abandons* it: it records the run as ended, and releases
the lease. The job's thread runs on, because Python cannot kill it. From the run alone, a reader would think it stopped.

The leader adds an order that names the run before it records the end, so a reader never sees the end without it. Orders
outlast the term. The job's process removes the order when the job returns, or as it exits.
A process that is killed cannot, so the order means "not known to have ended", and names the process for readers.
"""

import atexit
import os
from collections.abc import Callable

from election import ElectionError, LeaseTerm, Register
from election.cell import write_orders
from election.record import Record
from election.runtime.forks import ProcessLocal
from election.runtime.process_tags import own_tag
from politics.runtime.loggers import guarded_logger
from politics.worker.record.orders import ABANDONED, AbandonedJob, read_abandoned

log = guarded_logger("politics")

_still_running = ProcessLocal(dict[LeaseTerm, AbandonedJob])
"""The job that was abandoned under each term of this process."""


def mark_still_running(lease: LeaseTerm, run: int, write: Callable[[], bool]) -> None:
    """Add the order. `write` rewrites the lease record, and returns False if leadership has ended."""
    job = AbandonedJob(run, os.getpid(), own_tag())
    _still_running.get()[lease] = job
    # `add_order` puts the order in `lease.orders`, so this normally runs once. But if `write` finds that an operator's
    # command has landed first, it adopts that record's orders instead, and ours must be added again.
    while read_abandoned(lease.orders.get(ABANDONED)) != job:
        lease.add_order(ABANDONED, list(job))
        if not write():
            return


def remove_order(register: Register, name: str, job: AbandonedJob) -> None:
    """Remove the order for a job that has ended. Raises `ElectionError` if the store fails."""

    def without_order(record: Record) -> dict[str, object]:
        orders = dict(record.orders)
        if read_abandoned(orders.get(ABANDONED)) == job:  # another process may have abandoned a later run
            del orders[ABANDONED]
        return orders

    write_orders(register, name, without_order)


def mark_ended(lease: LeaseTerm) -> None:
    """Remove the order that was added under this term, if any. If the store is unreachable, that is retried at exit."""
    job = _still_running.get().get(lease)
    if job is None:
        return
    try:
        remove_order(lease.register, lease.name, job)
    except ElectionError as error:
        log.warning("%s: cannot record that the canceled job has ended: %s", lease.name, error)
    else:
        _still_running.get().pop(lease, None)


@atexit.register  # at import, so it runs after the exit handler that stops workers, which may abandon more jobs
def mark_all_ended() -> None:
    """Remove this process's orders, because it is about to exit."""
    for lease in list(_still_running.get()):
        mark_ended(lease)
