"""A thread may take a program's first lock after the main thread has ended."""

import subprocess
import sys

import pytest

from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE

PROGRAM = """
import sys, threading

def work():
    threading.main_thread().join()
    assert "concurrent.futures.thread" not in sys.modules
    from politics import Lock
    lock = Lock("report", store=sys.argv[1], ttl=1)
    {}

threading.Thread(target=work).start()
"""
POOL = """from concurrent.futures import ThreadPoolExecutor
    try:
        ThreadPoolExecutor().submit(print)
    except RuntimeError:
        print("refused")"""


def output_of(statements: str, store: str) -> str:
    command = [sys.executable, "-c", PROGRAM.format(statements), store]
    return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True, timeout=DEADLINE)


def test_first_lock_on_redis_is_granted() -> None:
    with RedisServer() as server:
        assert output_of("with lock: print('held')", server.url) == "held\n"


@pytest.mark.parametrize("scheme", ["redis", "etcd"])
def test_driver_is_imported_and_pools_stay_closed(scheme: str) -> None:
    """Nothing would end the threads of a pool that accepted calls now, so the process would never exit."""
    assert output_of(POOL, f"{scheme}://127.0.0.1:1") == "refused\n"
