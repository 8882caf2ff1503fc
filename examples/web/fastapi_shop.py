"""Scheduled jobs, metrics and a health check in a FastAPI application.

    uvicorn --app-dir examples/web fastapi_shop:app --workers 2
    politics trigger shop/send_reports
    curl localhost:8000/metrics

Requires fastapi, uvicorn and the `metrics` extra. Set $POLITICS_STORE for servers on several hosts.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Response

from politics import Retry, Scheduler, Term
from politics.monitoring import Monitor

jobs = Scheduler("shop", finish_on_stop=True, grace=15)
monitor = Monitor(jobs)


@jobs.cron("0 3 * * *", timezone="Europe/Berlin", on_error=Retry(retries=3, backoff=60))
async def send_reports(term: Term) -> None:
    for team in ("sales", "support"):
        await asyncio.sleep(0.5)  # build the report
        term.check()
        print(f"sent the {team} report", flush=True)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
    async with jobs:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/metrics")
def metrics() -> Response:
    return Response(monitor.metrics(), media_type="text/plain")


@app.get("/jobs/health")  # for an alert, not for a load balancer: it fails during a store outage
def jobs_health() -> Response:
    return Response(status_code=200 if monitor.ready else 503)
