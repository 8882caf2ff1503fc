"""`TokenWorker`: one leader works. `Scheduler`: of many processes, one runs each tick of each job."""

from politics.scheduling.scheduler import Scheduler
from politics.worker.term import Term
from politics.worker.token_worker import TokenWorker, process_all

__all__ = ["Scheduler", "Term", "TokenWorker", "process_all"]
