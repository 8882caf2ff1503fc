"""Benchmarks, run by `make bench`. A ratio compares with a baseline from the same run, or with a configured limit.

Every public module has a `rows()` function that yields (description, figure, ratio, aim). A figure in absolute time
or CPU depends on the machine, so it has no aim.
"""

import os

TINY = bool(os.environ.get("BENCH_TINY"))
"""Set by `make bench-tiny`, which only checks that every benchmark still runs. Its figures mean nothing."""


def sized[T](full: T, tiny: T) -> T:
    """Return the size, count or duration to use in this run."""
    return tiny if TINY else full
