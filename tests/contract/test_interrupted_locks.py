"""A signal handler raises at each place of a lock in turn. Its exception arrives, and nothing hangs or stays broken."""

import asyncio
import contextlib
import dis
import inspect
import itertools
import signal
import sys
import threading
from pathlib import Path

import pytest
import uvloop

import election
from election import Lock, ReadWriteLock, Semaphore
from election.locks import async_blocks, with_blocks
from tests.support.alarms import Alarm
from tests.support.registers import client, with_timeout
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, SOON, until

pytestmark = pytest.mark.usefixtures("no_garbage_collection")  # a finalizer would swallow the interruption

TTL = 1.0
PACKAGE = str(Path(election.__file__).parent)
LOCKS = {
    "lock": lambda name, store: Lock(name, store=store, ttl=TTL),
    "permit": lambda name, store: Semaphore(name, 1, store=store, ttl=TTL),
    "reader": lambda name, store: ReadWriteLock(name, store=store, ttl=TTL).read,
}
each_kind = pytest.mark.parametrize("kind", ["lock", "permit", pytest.param("reader", marks=pytest.mark.nightly)])
_numbers = itertools.count()


@pytest.fixture(scope="module")
def store():
    with RedisServer() as server, client(with_timeout(SOON, server.url)) as register:
        Lock("first", store=register, ttl=TTL).acquire().resign()
        until(lambda: register.remembers(1.1 * TTL))
        Lock("second", store=register, ttl=TTL).acquire().resign()
        yield register
        close_open_blocks()


def close_open_blocks() -> None:
    """An exception just before a block's exit leaves it open, and later tests would find its term and its thread."""
    for term in list(async_blocks.open_blocks):
        async_blocks.close_block(term)
    for term in list(with_blocks._open_blocks):
        with_blocks.end(term)
        term.resign()


def runs_handlers_on_entry(frame):
    """A profiler also sees a generator that is closed, and a coroutine that resumes. Python runs no handler there."""
    if frame.f_code.co_flags & inspect.CO_GENERATOR:
        return frame.f_code.co_name == "_delivery"
    operation, argument = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 2]
    return dis.opname[operation] == "RESUME" and argument & 3 < 2  # 2 and 3 follow `yield from` and `await`


class Interrupter:
    """Calls an installed signal handler at the `step`-th place in our code where Python could run it."""

    def __init__(self, step, error):
        self._step = step
        self._error = error
        self._places = itertools.count()
        self.place = None

    def _handle(self, *_):
        raise self._error

    def _profile(self, frame, event, argument):
        if event == "c_return" and argument.__name__ in ("__enter__", "__exit__"):
            return
        if event == "call" and not runs_handlers_on_entry(frame):
            return
        is_ours = frame.f_code.co_filename.startswith(PACKAGE)
        if is_ours and event in ("call", "c_return") and next(self._places) == self._step:
            self.place = f"{frame.f_code.co_qualname}, line {frame.f_lineno}"
            self._handle()

    @contextlib.contextmanager
    def armed(self):
        previous = signal.signal(signal.SIGUSR1, self._handle)
        try:
            sys.setprofile(self._profile)
            yield
        finally:
            sys.setprofile(None)
            signal.signal(signal.SIGUSR1, previous)


def interrupters(error):
    """Yield one for each place, until one has not been reached."""
    for step in itertools.count():
        interrupter = Interrupter(step, error)
        yield interrupter
        if interrupter.place is None:
            assert step > 50
            return


def new_lock(kind, store):
    return LOCKS[kind](f"order-{next(_numbers)}", store)


@each_kind
def test_timeout_reaches_a_thread(store, kind):
    for interrupter in interrupters(Alarm):
        lock = new_lock(kind, store)
        try:
            with interrupter.armed(), lock:
                pass
        except Alarm:
            continue
        assert interrupter.place is None


@pytest.mark.parametrize("error", [SystemExit, Alarm])
@each_kind
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_exception_reaches_a_task_or_its_loop_and_later_locks_work(store, run, kind, error):
    async def main(interrupter):
        asyncio.get_running_loop().set_exception_handler(lambda _loop, context: seen.append(context.get("exception")))
        lock = new_lock(kind, store)
        async with asyncio.timeout(DEADLINE):
            try:
                with interrupter.armed():
                    async with lock:
                        pass
            except Alarm as alarm:
                seen.append(alarm)
            async with new_lock(kind, store):
                pass

    for interrupter in interrupters(error):
        seen = []
        try:
            run(main(interrupter))
        except SystemExit as exc:
            seen.append(exc)
        assert interrupter.place is None or any(isinstance(each, error) for each in seen), interrupter.place
    close_open_blocks()
    until(lambda: not any(thread.name.startswith("election-lock-order-") for thread in threading.enumerate()))
