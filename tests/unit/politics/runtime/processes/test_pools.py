"""The processes of `multiprocessing` are told apart."""

import concurrent.futures.process
import multiprocessing
import os
import time

import pytest

from politics.runtime.processes import pools

SPAWN = multiprocessing.get_context("spawn")


class TaskManager(multiprocessing.Process):
    """A plain process that is only named like a manager. It is spawned, because pytest has threads."""

    _Popen = staticmethod(SPAWN.Process._Popen)


@pytest.fixture
def plain():
    child = TaskManager(target=time.sleep, args=(600,))
    child.start()
    yield child.pid
    child.kill()
    child.join()


def kinds_of(pid):
    lists = {"worker": pools.worker_pids(), "shared": pools.shared_pids(), "awaited": pools.awaited_pids()}
    return {kind for kind, pids in lists.items() if pid in pids}


def test_plain_process_is_not_shared(plain):
    assert kinds_of(plain) == {"awaited"}


def test_manager_is_shared_but_no_worker():
    earlier = pools.pool_pids()
    with SPAWN.Manager():
        (pid,) = pools.pool_pids() - earlier
        assert kinds_of(pid) == {"shared"}


def test_workers_of_pools_and_executors_are_found():
    with SPAWN.Pool(1) as pool, concurrent.futures.ProcessPoolExecutor(1, SPAWN) as executor:
        assert kinds_of(pool.apply(os.getpid)) == {"worker", "shared"}
        assert kinds_of(executor.submit(os.getpid).result()) == {"worker", "shared", "awaited"}


def test_every_process_is_a_worker_if_python_hides_its_executors(plain, monkeypatch):
    monkeypatch.delattr(concurrent.futures.process, "_threads_wakeups")
    assert kinds_of(plain) == {"worker", "shared", "awaited"}
