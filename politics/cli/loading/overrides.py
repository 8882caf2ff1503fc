"""Rejects an override of `process()` or `run()`, which `politics run` would skip.

The command cannot call it: a subclass's own `def process(self)` may be the job, and would run without an election.
"""

from election import BadPolicy
from election.runtime.callables import signature
from politics import Scheduler, ShardWorker
from politics.monitoring.workers import Runnable
from politics.worker.token_worker import GroupWorker

_OWN_METHODS = (GroupWorker.process, ShardWorker.process, Scheduler.run)


def reject_skipped_override(worker: Runnable) -> None:
    """Raise `BadPolicy` if the method that runs a worker is overridden, and can be called without arguments."""
    name = "run" if isinstance(worker, Scheduler) else "process"
    if getattr(type(worker), name) in _OWN_METHODS:
        return
    try:
        signature(getattr(worker, name)).bind()
    except TypeError, ValueError:  # the application's own attribute, such as `process(self, order)`
        return
    raise BadPolicy(
        f"`politics run` would skip {type(worker).__name__}.{name}(). Move its set-up to __init__ and its clean-up to "
        f"stop(), or call {name}() from a script of your own. If it is a part of your job, rename it"
    )
