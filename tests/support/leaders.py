"""Each kind of long-running leader, as a context manager that runs an idle one in this process."""

import asyncio
import contextlib
import threading

from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery

from politics.integrations.apscheduler import run_on_leader
from politics.integrations.asgi import leading
from politics.integrations.celery import LeaderScheduler
from politics.leading import WhileLeading, work_while_leading


@contextlib.contextmanager
def in_thread(main):
    """Call `main` with an event that is set at the end of the block."""
    over = threading.Event()
    thread = threading.Thread(target=main, args=(over,))
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


async def idle(term):
    await term.wait_lost()


def service(name, **options):
    return WhileLeading(name, lambda: None, lambda: None, **options)


def task(name, **options):
    async def main(over):
        working = asyncio.create_task(work_while_leading(name, idle, **options))
        await asyncio.to_thread(over.wait)
        working.cancel()
        await asyncio.wait({working})

    return in_thread(lambda over: asyncio.run(main(over)))


def lifespan(name, **options):
    async def main(over):
        async with leading(name, idle, **options)(None):
            await asyncio.to_thread(over.wait)

    return in_thread(lambda over: asyncio.run(main(over)))


@contextlib.contextmanager
def apscheduler(name, **options):
    scheduler = BackgroundScheduler()
    run_on_leader(scheduler, name, **options)
    scheduler.start()
    try:
        yield
    finally:
        scheduler.shutdown()


def beat(name, store, **options):
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(politics_group=name, politics_store=store, result_expires=None)
    app.conf.update({f"politics_{option}": value for option, value in options.items()})
    scheduler = LeaderScheduler(app)

    def main(over):
        with contextlib.closing(scheduler):
            while not over.is_set():
                scheduler.tick()

    return in_thread(main)


KINDS = [service, task, lifespan, apscheduler, beat]
