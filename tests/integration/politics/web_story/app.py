"""The application. Its job records each step in the table `steps`, with the host's monotonic time.

A run is short, unless it claims a row of `events`. It then waits in that event's place, until the event is over or
the run is canceled. $STORY_MISTAKE makes the application unsafe, to show that the judge notices.
"""

import asyncio
import logging
import os
import signal
import time
import uuid
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import psycopg
from fastapi import FastAPI
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from politics import LeadershipLost, Scheduler, Term
from tests.support.waiting import STEADY_TTL

DATABASE = os.environ["STORY_DATABASE"]
MISTAKE = os.environ["STORY_MISTAKE"]
TICK_SECONDS = 1
STEP_SECONDS = 0.2
LINGER_SECONDS = 3 * TICK_SECONDS
"""How long a canceled run's clean-up or thread goes on. If the lease were free, the next run would start meanwhile."""
BLOCK_SECONDS = STEADY_TTL + 2 * TICK_SECONDS
"""Long enough for the other worker to take over, if a blocked loop kept the lease from being renewed."""

logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(levelname)s %(message)s")
engine = create_async_engine(DATABASE.replace("postgresql:", "postgresql+asyncpg:"))
jobs = Scheduler("shop", lease_ttl=STEADY_TTL, grace=60, announce=False)


async def execute(statement: str, **values: object) -> object:
    """Commit a statement that returns rows, through the shared engine. Return its first value, if any."""
    async with engine.begin() as db:
        return await db.scalar(text(statement), values)


async def record(run: str, step: str) -> None:
    statement = "INSERT INTO steps VALUES (:run, :step, :pid, :at) RETURNING run"
    await execute(statement, run=run, step=step, pid=os.getpid(), at=time.monotonic())


def record_blocking(db: psycopg.Connection, run: str | None, step: str) -> None:
    db.execute("INSERT INTO steps VALUES (%s, %s, %s, %s)", (run, step, os.getpid(), time.monotonic()))


async def wait_in_coroutine(run: str) -> None:
    while not await execute("SELECT is_over FROM events WHERE run = :run", run=run):
        await record(run, "waiting")
        await asyncio.sleep(STEP_SECONDS)


def wait_in_thread(run: str, term: Term) -> None:
    with psycopg.connect(DATABASE, autocommit=True) as db:
        while not db.execute("SELECT 1 FROM events WHERE run = %s AND is_over", (run,)).fetchone():
            record_blocking(db, run, "waiting")
            if term.lost.wait(STEP_SECONDS):
                time.sleep(LINGER_SECONDS)
                record_blocking(db, run, "thread ended")
                term.check()


@jobs.every(TICK_SECONDS)
async def work(term: Term) -> None:
    run = uuid.uuid4().hex[:8]
    await record(run, "started")
    place = await execute("UPDATE events SET run = :run WHERE run IS NULL RETURNING place", run=run)
    try:
        if place == "coroutine":
            await wait_in_coroutine(run)
        elif place == "thread" and MISTAKE == "own executor":
            await asyncio.wrap_future(ThreadPoolExecutor().submit(wait_in_thread, run, term))
        elif place == "thread":
            await asyncio.to_thread(wait_in_thread, run, term)
    except asyncio.CancelledError, LeadershipLost:  # after a blocked loop, the thread may have raised first
        await record(run, "canceled")
        if place == "coroutine":  # a long clean-up would hide that nothing waits for a thread
            await asyncio.sleep(LINGER_SECONDS)
        await record(run, "cleaned up")
        raise
    await record(run, "done")


def block_the_loop() -> None:
    with psycopg.connect(DATABASE, autocommit=True) as db:
        record_blocking(db, None, "blocked")
        time.sleep(BLOCK_SECONDS)
        record_blocking(db, None, "unblocked")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, block_the_loop)
    async with jobs.in_own_loop() if MISTAKE == "second loop" else jobs:
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.post("/orders/{number}")
async def order(number: int) -> None:
    await execute("INSERT INTO orders VALUES (:number) RETURNING number", number=number)
