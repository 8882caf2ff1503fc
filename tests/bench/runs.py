"""The CPU time of an empty `Scheduler` run on Redis, beside the previous release's and APScheduler's.

`bursts` has the method, and measures other stores and kinds of job.

The aim of 3 times APScheduler's CPU time is missed, and no single change would reach it. In a profile by `perf`, the
lease's requests take about a fifth of a run, and planning and the history an eighth each. No function takes over 4%.
"""

from collections.abc import Iterator

from tests.bench.bursts import KINDS, compile_packages, run_rows
from tests.bench.election import Row
from tests.support.servers.redis import RedisServer


def rows() -> Iterator[Row]:
    compile_packages()
    with RedisServer() as server:
        yield from run_rows("redis", server.url, KINDS[0])
