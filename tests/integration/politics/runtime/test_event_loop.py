"""All async work of a worker has one event loop, in which clients live on and nothing else does."""

import asyncio
import contextlib
import contextvars
import os
import socketserver
import sys
import threading
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from politics import LeadershipLost, Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.runtime import event_loop
from politics.runtime.daemon import Daemon
from tests.support.waiting import until

OPTIONS: dict[str, Any] = {"lease_ttl": 0.5, "announce": False}


class Echo(socketserver.StreamRequestHandler):
    """Sends each line back."""

    def handle(self) -> None:
        """Serve a connection."""
        for line in self.rfile:
            self.wfile.write(line)


class Client:
    """Connects when it is used first, as most clients do, keeps the connection, and ends it after four answers."""

    def __init__(self, server: socketserver.TCPServer) -> None:
        self.server, self.answers = server, list[str]()
        self.line: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self.one_at_a_time, self.closed = asyncio.Lock(), threading.Event()

    async def ask(self) -> None:
        """Let the server answer."""
        async with self.one_at_a_time:
            if self.closed.is_set():
                return
            if self.line is None:
                self.line = await asyncio.open_connection(*self.server.server_address)
            reader, writer = self.line
            writer.write(b"here\n")
            self.answers.append((await reader.readline()).decode().strip())
            if len(self.answers) == 4:
                writer.close()
                await writer.wait_closed()
                self.closed.set()


@pytest.fixture
def client() -> Iterator[Client]:
    """A client, whose server runs."""
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield Client(server)
        server.shutdown()


def jobs(store: str, *works: Callable[[Term], Any], lease_ttl: float = 0.5) -> Scheduler:
    """A scheduler that runs these, ten times in a second each."""
    scheduler = Scheduler("jobs", store=store, lease_ttl=lease_ttl)
    for number, work in enumerate(works):
        scheduler.every(0.1, name=f"{work.__name__}-{number}")(work)
    return scheduler


@pytest.mark.parametrize("kind", ["token", "two tokens", "scheduler", "buckets", "shards"])
def test_a_client_works_each_time(old_store: str, client: Client, kind: str) -> None:
    """It is made once, outside of the work, and all work of the worker may share it."""

    async def ask(*_: object) -> None:
        await client.ask()

    class Sharder(ShardWorker):
        group, shards = "shards", 4

        async def perform(self, shard: int, term: Term) -> None:
            """Ask once."""
            await ask()

    worker: Daemon
    other = TokenWorker(**OPTIONS, store=old_store, group="other", iteration_length=0.1)
    if kind == "two tokens":
        other.start(ask)
    match kind:
        case "two tokens":
            worker = TokenWorker(**OPTIONS, store=old_store, group="token", iteration_length=0.1)
            worker.start(ask)
        case "token":
            worker = TokenWorker(**OPTIONS, store=old_store, group="token", iteration_length=0.1)
            worker.start(ask)
        case "scheduler":
            worker = jobs(old_store, ask, ask)
            worker.start()
        case "buckets":
            worker = StaticQueueWorker(**OPTIONS, store=old_store, group="buckets", iteration_length=0.1, buckets=2)
            worker.start(ask)
        case _:
            worker = Sharder(**OPTIONS, store=old_store)
            worker.start()
    until(client.closed.is_set, "four answers")
    worker.stop()
    other.stop()
    assert client.answers == ["here"] * 4


def test_a_client_of_an_earlier_loop_is_explained(old_store: str, caplog: pytest.LogCaptureFixture) -> None:
    """All workers were stopped, and with them their loop. The log says what to do about what belongs to it."""
    worker = TokenWorker(**OPTIONS, store=old_store, group="again", iteration_length=0.1)
    answer, waited = asyncio.Event(), threading.Event()

    async def wait(_term: Term) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(answer.wait(), 0.01)
        waited.set()

    worker.start(wait)
    until(waited.is_set)
    worker.stop()
    assert event_loop.WRONG_LOOP_HINT not in caplog.text
    worker.start(wait)
    until(lambda: event_loop.WRONG_LOOP_HINT in caplog.text)
    worker.stop()


LIBRARY = """
import asyncio

async def keep_alive(beats):
    while True:
        beats.append(1)
        await asyncio.sleep(0.01)

def connect(beats):
    return asyncio.create_task(keep_alive(beats))
"""


@pytest.fixture
def library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """An installed library, whose client has a task in the background."""
    folder = tmp_path / "libraries"
    (folder / "client_with_a_task-1.0.dist-info").mkdir(parents=True)
    (folder / "client_with_a_task.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(str(folder))
    yield __import__("client_with_a_task")
    del sys.modules["client_with_a_task"]


def test_the_tasks_of_a_library_go_on_and_those_of_the_program_do_not(old_store: str, library: Any) -> None:
    """A pool of connections needs its tasks between two slots, and so may another client. All end with the worker."""
    pool, own, tasks = list[int](), list[int](), list[asyncio.Task[None]]()

    async def work(_term: Term) -> None:
        if not tasks:
            tasks.append(library.connect(pool))
            tasks.append(contextvars.Context().run(asyncio.create_task, library.keep_alive(pool)))
            tasks.append(asyncio.create_task(library.keep_alive(own)))
            await asyncio.sleep(0.05)

    worker = TokenWorker(**OPTIONS, store=old_store, group="library", iteration_length=3600)
    worker.start(work)
    until(lambda: tasks and tasks[-1].cancelled(), "the end of the program's task")
    before = len(pool)
    until(lambda: len(pool) > before + 2, "more signs of life of the library's task")
    assert [task.done() for task in tasks] == [False, False, True]
    worker.stop()
    assert [task.cancelled() for task in tasks] == [True, True, True]


def test_what_the_work_of_a_shard_leaves_running_ends_with_the_shard(old_store: str, library: Any) -> None:
    """The shard stays ours when its work has returned. Before another member gets it, nothing may be left."""
    beats, left = list[int](), list[bool]()

    class Sharder(ShardWorker):
        group, shards = "leaves", 1
        task: asyncio.Task[None]

        async def perform(self, shard: int, term: Term) -> None:
            """Return, and leave a task."""
            self.task = asyncio.create_task(library.keep_alive(beats))

        def on_revoked(self, shard: int) -> None:
            """Look whether it still runs."""
            left.append(not self.task.done())

    with Sharder(**OPTIONS, store=old_store):
        until(lambda: len(beats) > 3)
    assert left == [False]


def test_a_slot_ends_when_its_threads_have_returned(old_store: str) -> None:
    """Nobody can cancel a call in a thread. Until it returns, no other process leads."""
    release, began, valid = threading.Event(), threading.Event(), list[bool]()

    def call(term: Term) -> None:
        began.set()
        release.wait()
        valid.append(term.valid)

    async def work(term: Term) -> None:
        await asyncio.to_thread(call, term)

    worker = TokenWorker(**OPTIONS, store=old_store, group="threads", grace=60.0)
    worker.start(work)
    until(began.is_set)
    stopping = threading.Thread(target=worker.stop)
    stopping.start()
    until(lambda: worker._run and worker._run._stop.is_set())
    release.set()
    stopping.join()
    assert valid == [True]


def test_a_job_that_blocks_the_loop_costs_no_lease(
    old_store: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The log says which line blocks it, if other work has to wait for long."""
    monkeypatch.setattr(event_loop, "BLOCKED_LOOP_SECONDS", 0.1)
    release, valid, other = threading.Event(), list[bool](), threading.Event()

    async def block(term: Term) -> None:
        if not valid:
            release.wait()
            valid.append(term.valid)

    async def wait(_term: Term) -> None:
        other.set()

    with jobs(old_store, block, wait, lease_ttl=2.5):
        until(lambda: "blocks the event loop in " + __file__ in caplog.text)
        begun = time.monotonic()
        until(lambda: time.monotonic() > begun + 3.0, "more than a lease")
        other.clear()
        release.set()
        until(other.is_set)
    assert valid == [True]


@pytest.mark.parametrize("stays", [False, True])
def test_work_whose_lease_is_lost_before_it_begins(stays: bool) -> None:
    """As when other work blocks the loop. It does not begin, and Python does not complain of that."""
    begun = list[Term]()
    lost = SimpleNamespace(is_set=lambda: True, subscribe=lambda _: lambda: None)

    async def work(term: Term) -> None:
        begun.append(term)

    def check() -> None:
        raise LeadershipLost("too late")

    term: Any = SimpleNamespace(label="tick", lost=lost, check=check)
    coroutine = work(term)
    works = [coroutine, event_loop.TaskScope(coroutine).stay_with(coroutine)] if stays else [coroutine]
    del coroutine
    with pytest.raises(LeadershipLost):
        asyncio.run(event_loop._cancel_when_lost(works, term))
    assert not begun


def test_work_may_stop_its_own_worker(old_store: str) -> None:
    """It does not wait for itself."""
    ended = threading.Event()
    worker = TokenWorker(**OPTIONS, store=old_store, group="stops", grace=3600.0)

    async def work(_term: Term) -> None:
        try:
            worker.stop()
            await asyncio.Event().wait()
        finally:
            ended.set()

    worker.start(work)
    until(ended.is_set)
    until(lambda: not worker.running)


def test_the_loop_ends_quietly_where_there_are_no_more_threads(old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """As on Python 3.12 when the interpreter ends, which is when a worker stops that nobody has stopped before."""

    async def work(_term: Term) -> None:
        works.set()

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    works, failures = threading.Event(), list[object]()
    monkeypatch.setattr(threading, "excepthook", failures.append)
    worker = TokenWorker(group="quiet", store=old_store, **OPTIONS)
    worker.start(work)
    until(works.is_set)
    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", refuse)
        worker.stop()
    assert not failures


def test_async_generators_are_closed_before_the_worker_has_stopped(old_store: str) -> None:
    """One that is kept from slot to slot can clean up, with all that a loop offers."""
    closed, kept = list[str](), list[AsyncGenerator[int]]()

    async def rows() -> AsyncGenerator[int]:
        try:
            yield 1
            yield 2
        finally:
            await asyncio.to_thread(closed.append, "closed")

    async def work(_term: Term) -> None:
        if not kept:
            kept.append(rows())
            await anext(kept[0])

    worker = TokenWorker(**OPTIONS, store=old_store, group="generators", iteration_length=0.1)
    worker.start(work)
    until(lambda: kept)
    worker.stop()
    assert closed == ["closed"]


@pytest.mark.parametrize("error", [SystemExit(3), KeyboardInterrupt()], ids=repr)
def test_a_job_that_exits_ends_no_other(old_store: str, error: BaseException) -> None:
    """Each of the two would end an event loop."""
    left, going = threading.Event(), list[bool]()

    async def leave(_term: Term) -> None:
        left.set()
        raise error

    async def stay(_term: Term) -> None:
        await asyncio.sleep(0.01)
        going.append(left.is_set())

    with jobs(old_store, leave, stay):
        until(lambda: going.count(True) > 2)


def test_a_child_that_the_work_forks_ends_with_the_work(old_store: str, tmp_path: Path) -> None:
    """Otherwise it would go on with the loop of its parent, and do the work of others a second time."""
    children = list[int]()

    async def work(_term: Term) -> None:
        if not children:
            if (child := os.fork()) == 0:
                return
            children.append(child)

    worker = TokenWorker(**OPTIONS, store=old_store, group="forks", iteration_length=3600)
    worker.start(work)
    until(lambda: children)
    assert os.waitpid(children[0], 0)[1] == 0
    worker.stop()
