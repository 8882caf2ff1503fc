"""`TokenWorker`: a periodic job that runs on one host at a time. Start at `token_worker.py`."""

from typing import TYPE_CHECKING

from election.runtime.lazy_imports import lazy_getattr
from politics._compat import RENAMED
from politics.worker.term import Term
from politics.worker.token_worker import TokenWorker, process_all

__all__ = ["Term", "TokenWorker", "process_all"]

if TYPE_CHECKING:
    from politics._compat.names import Scheduler as Scheduler
else:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
