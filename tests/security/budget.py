"""CPU time budgets. Set them about ten times above the expected cost, and below the cost of the regression."""

import contextlib
import time
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def cpu(seconds: float) -> Iterator[None]:
    """Fail if the block uses more than `seconds` of process CPU time."""
    began = time.process_time()
    yield
    spent = time.process_time() - began
    assert spent < seconds, f"used {spent:.2f} s of CPU time, but the budget is {seconds} s"


def least(work: Callable[[], object], times: int = 3) -> float:
    """Return the lowest CPU time of several runs."""
    spent = []
    for _ in range(times):
        began = time.process_time()
        work()
        spent.append(time.process_time() - began)
    return min(spent)
