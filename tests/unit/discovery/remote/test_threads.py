"""The threads behind awaited calls are shared, but no operation waits for one."""

import asyncio
import contextvars
import threading

from discovery.remote.threads import BlockingOperation
from tests.support.waiting import DEADLINE, until


def run(function):
    async def operation():
        return await BlockingOperation(function).result()

    return asyncio.run(operation())


def test_later_operation_reuses_a_thread_which_ends_once_it_is_idle():
    threads = set()

    def reuses_a_thread():
        thread = run(threading.current_thread)
        is_known = thread in threads
        threads.add(thread)
        return is_known

    until(reuses_a_thread)
    until(lambda: not any(thread.is_alive() for thread in threads))
    assert run(lambda: 7) == 7


def test_operations_that_wait_for_each_other_all_get_a_thread():
    barrier = threading.Barrier(50, timeout=DEADLINE)

    async def meet():
        return await asyncio.gather(*(BlockingOperation(barrier.wait).result() for _ in range(barrier.parties)))

    for _ in range(2):
        assert sorted(asyncio.run(meet())) == list(range(barrier.parties))


def test_operation_sees_no_context_of_an_earlier_operation():
    variable = contextvars.ContextVar("variable", default="unset")
    run(lambda: variable.set("set"))
    assert run(variable.get) == "unset"
