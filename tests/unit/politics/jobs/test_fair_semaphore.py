"""Permits are given in the order in which they were asked for."""

import threading
from concurrent.futures import ThreadPoolExecutor

from politics.jobs.fair_semaphore import Permits
from tests.support.waiting import DEADLINE, until


def test_who_has_waited_comes_before_who_asks_again() -> None:
    """Although that one runs at the moment, and the other one has to wake up first."""
    permits, go_on = Permits(1), threading.Event()
    assert permits.acquire(0)
    assert not permits.acquire(0.01)

    def wait() -> bool:
        got = permits.acquire(DEADLINE)
        go_on.wait(DEADLINE)
        permits.release()
        return got

    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(wait)
        until(lambda: permits._waiting, "a thread that waits")
        permits.release()
        assert not permits.acquire(0)
        go_on.set()
        assert waiting.result(DEADLINE)
    assert permits.acquire(0)
