"""A web application with several worker processes, exactly one of which runs a background task.

    export POLITICS_STORE=local://  # on several hosts, name a server instead
    uvicorn --app-dir examples/web app:app --workers 4
    gunicorn --chdir examples/web app:app --workers 4 --worker-class asgi

Any worker can answer http://127.0.0.1:8000/, but the task runs in only one. Kill that one (`kill -9 PID`), and another
takes over within one and a half leases.

Requires fastapi, and uvicorn or gunicorn.
"""

import asyncio
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from fastapi import FastAPI

from politics.integrations.asgi import AsyncTerm, leading

JOURNAL = Path(os.environ.get("WEB_JOURNAL", "journal.txt"))
LEASE_SECONDS = float(os.environ.get("WEB_LEASE", "10"))


def log(text: str) -> None:
    """Append a line to the journal, in one write."""
    with JOURNAL.open("a") as journal:
        journal.write(f"{os.getpid()} {text}\n")


async def poll(term: AsyncTerm) -> None:
    """The background task. It runs in one process at a time, and is cancelled when leadership is lost."""
    log(f"started {term.fence}")
    try:
        while True:
            term.check()
            log(f"polls {term.fence}")
            await asyncio.sleep(0.1)
    finally:
        log(f"stopped {term.fence}")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    """The application's own lifespan. It starts before the task, and finishes after it."""
    app.state.greeting = "hello"
    yield


app = FastAPI(lifespan=leading("poller", poll, lifespan=lifespan, lease_ttl=LEASE_SECONDS))


@app.get("/")
async def home() -> dict[str, str | int]:
    """Report which process handled the request, and the latest journal entry."""
    last = JOURNAL.read_text().splitlines()[-1] if JOURNAL.exists() else "nothing yet"
    return {"greeting": app.state.greeting, "answered_by": os.getpid(), "journal": last}
