"""A web application with a nightly job that runs in only one of its processes."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from politics import Scheduler, Term

jobs = Scheduler("shop")


@jobs.cron("0 3 * * *", timezone="Europe/Berlin")
def send_reports(term: Term) -> None:
    """Send the daily reports."""
    print(f"sending the reports of {term.tick:%d %B}", flush=True)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
    """Run the jobs while the application is served."""
    jobs.start()
    yield
    await asyncio.to_thread(jobs.stop)  # blocks until a running job finishes


app = FastAPI(lifespan=lifespan)
