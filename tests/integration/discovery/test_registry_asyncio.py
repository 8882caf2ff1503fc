"""Awaited lookups, calls and loans, and their cancellation."""

import asyncio
import contextlib
import threading

import pytest

from discovery import Registry, RingServer
from discovery.errors import CallTimeout, LoanLost, ServiceNotFound, ServiceOnLoan
from discovery.remote import AsyncProxy, within
from tests.support.processes import python
from tests.support.waiting import DEADLINE, until

LOOPBACK = "127.0.0.1"
URL = "distributed://lab/Phone"
CLASS_PROVIDER = """
import sys
from discovery import Registry

class Phone:
    def dial(self, number):
        return int(number)

registry = Registry("lab", interfaces=["127.0.0.1"], ring=sys.argv[1])
registry.register("Phone", Phone)
registry.serve_forever()
"""


class Phone:
    def __init__(self):
        self._ringing, self._answered = threading.Event(), threading.Event()

    def ring(self):
        self._ringing.set()
        return self._answered.wait(DEADLINE)

    def dial(self, number):
        return int(number)

    def contacts(self):
        yield from ("Alice", "Bob")


@pytest.fixture
def ring():
    with RingServer(port=0, host=LOOPBACK, announce=False) as server:
        yield f"{LOOPBACK}:{server.port}"


@pytest.fixture
def make(ring):
    with contextlib.ExitStack() as stack:

        def make():
            registry = Registry("lab", interfaces=[LOOPBACK], ring=ring)
            stack.callback(registry.close)
            return registry

        yield make


@pytest.fixture
def phone(make):
    phone = Phone()
    make().register("Phone", phone)
    yield phone
    phone._answered.set()


async def eventually(condition):
    await asyncio.to_thread(until, condition)


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def is_idle():
    return not any(thread.name == "awaited call" for thread in threading.enumerate())


def test_lookup_and_calls_do_not_block_the_loop(make):
    async def main():
        phone = Phone()
        async with make() as registry:
            with pytest.raises(ServiceNotFound):
                await registry.afind("Phone", timeout=0)
            lookup = asyncio.create_task(registry.alookup(URL, timeout=DEADLINE))
            await asyncio.to_thread(make().register, "Phone", phone)
            proxy = await lookup
            with pytest.raises(ValueError, match="literal"):
                await proxy.dial("x")
            with pytest.raises(CallTimeout):  # on the open connection: 50 ms may be too short for a new one
                await within(proxy, 0.05).ring()
            phone._ringing.clear()
            call = asyncio.create_task(proxy.ring())
            await eventually(phone._ringing.is_set)
            phone._answered.set()
            assert await call is True
            assert [name async for name in await proxy.contacts()] == ["Alice", "Bob"]
            with pytest.raises(TypeError, match="await"):
                bool(proxy.dial)

    asyncio.run(main())


def test_instance_of_a_remote_class_is_awaited_too(make, ring):
    async def main():
        instance = await (await make().afind("Phone", timeout=DEADLINE))()
        assert isinstance(instance, AsyncProxy)
        assert await instance.dial("7") == 7

    with python(CLASS_PROVIDER, ring):
        asyncio.run(main())


def test_cancellation_ends_the_threads_of_lookups_and_calls(make, phone):
    async def main():
        registry = make()
        proxy = await registry.alookup(URL, timeout=DEADLINE)
        tasks = [asyncio.create_task(registry.afind("Nothing", timeout=None)), asyncio.create_task(proxy.ring())]
        await eventually(phone._ringing.is_set)
        for task in tasks:
            await cancel(task)
        await asyncio.to_thread(until, is_idle, seconds=DEADLINE / 2)  # before `ring` gives up by itself
        assert await proxy.dial("1") == 1

    asyncio.run(main())


@pytest.mark.usefixtures("phone")
def test_canceled_waiter_leaves_the_queue_and_canceled_holder_returns_the_loan(make):
    async def hold(registry, held):
        async with registry.borrow(URL, timeout=DEADLINE) as proxy:
            assert await proxy.dial("1") == 1
            held.set()
            await asyncio.Event().wait()

    async def main():
        registry, held = make(), asyncio.Event()
        holder = asyncio.create_task(hold(registry, held))
        await held.wait()
        with pytest.raises(ServiceOnLoan):
            async with registry.borrow(URL):
                pass
        waiter = asyncio.create_task(hold(registry, held))
        await eventually(lambda: registry.providers(URL, loans=True)[0].waiting == 1)
        await cancel(waiter)
        await eventually(lambda: registry.providers(URL, loans=True)[0].waiting == 0)
        await cancel(holder)
        async with registry.borrow(URL) as proxy:
            assert await proxy.dial("2") == 2

    asyncio.run(main())


@pytest.mark.usefixtures("phone")
def test_loan_that_is_granted_during_the_cancellation_is_returned(make):
    async def main():
        registry = make()
        loan = registry.borrow(URL, timeout=DEADLINE)
        entering = asyncio.create_task(loan.__aenter__())
        await asyncio.sleep(0)
        until(loan.remaining)  # blocks the loop, so the task cannot see the grant
        await cancel(entering)
        assert loan.remaining() == 0
        async with registry.borrow(URL) as proxy:
            assert await proxy.dial("2") == 2

    asyncio.run(main())


def test_lost_loan_raises_on_exit(make):
    async def use(loan):
        async with loan as url:
            assert url == "adb://phone.example.com"
            await asyncio.to_thread(owner.close)
            await eventually(loan.lost.is_set)

    owner = make()
    owner.register("Phone", url="adb://phone.example.com")
    with pytest.raises(LoanLost):
        asyncio.run(use(make().borrow(URL, timeout=DEADLINE)))
