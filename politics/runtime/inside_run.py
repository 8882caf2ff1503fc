"""How workers behave inside the process of an isolated run, which imports the application but must not run them."""

from typing import Protocol

from politics.runtime.loggers import guarded_logger
from politics.runtime.run.stack import is_called_by_script

log = guarded_logger("politics")

REIMPORTED_MAIN = "__mp_main__"
"""The name under which `multiprocessing` imports the main script again."""


class _Lease(Protocol):
    name: str

    @property
    def valid(self) -> bool: ...


is_run_process = False
"""Whether this is such a process."""
lease: _Lease | None = None
"""The run's lease, while its job is being called."""


def leads(group: str) -> bool:
    """Return whether this process is running a job of that worker or scheduler, under a valid lease."""
    if lease is None:
        return False
    is_in_group = lease.name == group or lease.name.startswith(f"{group}/")  # a scheduler's leases are `GROUP/JOB`
    return is_in_group and lease.valid


def reject(method: str, fix: str) -> None:
    """Raise `RuntimeError` if an isolated job calls a method that needs the worker's own process."""
    if lease:
        raise RuntimeError(f"With isolate_runs, a job cannot call {method}: the worker is in another process. {fix}")


def skip_start(worker: object, *, foreground: bool) -> None:
    """Ignore the start of a worker by an imported module. Raise `RuntimeError` if its caller is going to wait."""
    if foreground or is_called_by_script(REIMPORTED_MAIN):
        raise RuntimeError('Each run imports this file, so start the worker under `if __name__ == "__main__":`')
    if lease:
        log.warning("%s: with isolate_runs, a job cannot start %r; ignoring that", lease.name, worker)
