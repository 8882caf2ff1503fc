"""Async jobs share one event loop, in which clients survive between iterations and tasks do not."""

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
from types import ModuleType
from typing import Any

import pytest

from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.runtime.async_jobs import event_loop
from politics.runtime.daemon import Daemon
from politics.runtime.mistakes.second_loop import WRONG_LOOP_HINT
from tests.support.waiting import STEADY_TTL, until

OPTIONS: dict[str, Any] = {"lease_ttl": 0.5, "announce": False}


class Echo(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(line)


class Client:
    """Connects on first use, and reconnects after four responses."""

    def __init__(self, server: socketserver.TCPServer) -> None:
        self.server, self.answers = server, list[str]()
        self.line: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self.one_at_a_time, self.closed = asyncio.Lock(), threading.Event()

    async def ask(self) -> None:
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
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield Client(server)
        server.shutdown()


def jobs(store: str, *works: Callable[[Term], Any], lease_ttl: float = 0.5) -> Scheduler:
    """Return a scheduler that runs each function ten times a second."""
    scheduler = Scheduler("jobs", store=store, lease_ttl=lease_ttl)
    for number, work in enumerate(works):
        scheduler.every(0.1, name=f"{work.__name__}-{number}")(work)
    return scheduler


@pytest.mark.parametrize("kind", ["token", "two tokens", "scheduler", "buckets", "shards"])
@pytest.mark.usefixtures("either_loop")
def test_module_level_client_works_in_every_iteration(old_store: str, client: Client, kind: str) -> None:

    async def ask(*_: object) -> None:
        await client.ask()

    class Sharder(ShardWorker):
        group, shards = "shards", 4

        async def perform(self, shard: int, term: Term) -> None:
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


def test_client_from_an_earlier_loop_gets_a_hint(old_store: str, caplog: pytest.LogCaptureFixture) -> None:
    worker = TokenWorker(**OPTIONS, store=old_store, group="again", iteration_length=0.1)
    answer, waited = asyncio.Event(), threading.Event()

    async def wait(_term: Term) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(answer.wait(), 0.01)
        waited.set()

    worker.start(wait)
    until(waited.is_set)
    worker.stop()
    assert WRONG_LOOP_HINT not in caplog.text
    worker.start(wait)
    until(lambda: WRONG_LOOP_HINT in caplog.text)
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
    """An installed library whose client has a background task."""
    folder = tmp_path / "libraries"
    (folder / "client_with_a_task-1.0.dist-info").mkdir(parents=True)
    (folder / "client_with_a_task.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(str(folder))
    yield __import__("client_with_a_task")
    del sys.modules["client_with_a_task"]


def test_library_tasks_survive_the_iteration_and_application_tasks_do_not(old_store: str, library: Any) -> None:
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


def test_leftover_tasks_end_with_their_shard(old_store: str, library: Any) -> None:
    beats, left = list[int](), list[bool]()

    class Sharder(ShardWorker):
        group, shards = "leaves", 1
        task: asyncio.Task[None]

        async def perform(self, shard: int, term: Term) -> None:
            self.task = asyncio.create_task(library.keep_alive(beats))

        def on_revoked(self, shard: int) -> None:
            left.append(not self.task.done())

    with Sharder(**OPTIONS, store=old_store):
        until(lambda: len(beats) > 3)
    assert left == [False]


@pytest.mark.usefixtures("either_loop")
def test_slot_waits_for_its_threads(old_store: str) -> None:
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
    until(lambda: worker._politics.life_cycle and worker._politics.life_cycle._stop.is_set())
    release.set()
    stopping.join()
    assert valid == [True]


@pytest.mark.usefixtures("either_loop")
def test_blocked_loop_is_logged_and_keeps_the_lease(
    old_store: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(event_loop, "BLOCKED_LOOP_SECONDS", 0.1)
    release, valid, other = threading.Event(), list[bool](), threading.Event()

    async def block(term: Term) -> None:
        if not valid:
            release.wait()
            valid.append(term.valid)

    async def wait(_term: Term) -> None:
        other.set()

    with jobs(old_store, block, wait, lease_ttl=STEADY_TTL):
        until(lambda: "blocks the event loop in " + __file__ in caplog.text)
        begun = time.monotonic()
        until(lambda: time.monotonic() > begun + STEADY_TTL + 0.5, "more than a lease")
        other.clear()
        release.set()
        until(other.is_set)
    assert valid == [True]


@pytest.mark.usefixtures("either_loop")
def test_async_job_can_stop_its_worker(old_store: str) -> None:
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


def test_loop_closes_quietly_without_new_threads(old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python starts no threads late in its shutdown."""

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


def test_async_generators_are_closed_before_stop_returns(old_store: str) -> None:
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
@pytest.mark.usefixtures("either_loop")
def test_exiting_job_does_not_stop_other_jobs(old_store: str, error: BaseException) -> None:
    left, going = threading.Event(), list[bool]()

    async def leave(_term: Term) -> None:
        left.set()
        raise error

    async def stay(_term: Term) -> None:
        await asyncio.sleep(0.01)
        going.append(left.is_set())

    with jobs(old_store, leave, stay):
        until(lambda: going.count(True) > 2)


@pytest.mark.usefixtures("either_loop")
def test_forked_child_exits_with_the_job(old_store: str, tmp_path: Path) -> None:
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
