"""A background coroutine in exactly one of the worker processes of an ASGI application. Needs no library.

async def poll(term: AsyncTerm) -> None: ...

app = FastAPI(lifespan=leading("poller", poll))
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Unpack

from politics.leading import AsyncTerm, Options, Standing, work_while_leading
from politics.leading.async_lead import require_async
from politics.settings import find_store

__all__ = ["AsyncTerm", "Lifespan", "leading"]

Lifespan = Callable[[Any], AbstractAsyncContextManager[Any]]
"""What Starlette, FastAPI and others take as `lifespan`: called with the application when it starts."""


def leading(
    name: str,
    work: Callable[[AsyncTerm], Awaitable[object]],
    *,
    lifespan: Lifespan | None = None,
    **options: Unpack[Options],
) -> Lifespan:
    """Return a lifespan in which `work(term)` runs in one process of all that use this name.

    The other processes stand by. All of them serve requests. When the process that leads dies, another begins the work
    after `lease_ttl` at most. When it stops, another begins at once: the work is cancelled before your own lifespan
    ends. `work_while_leading` says what happens when the work raises, or returns.

    Without `store`, `servers` and `$POLITICS_STORE` the workers of one machine elect by a file, and need no server.

    Args:
        name: the lease; printable, at most 80 bytes.
        work: a coroutine function.
        lifespan: your own lifespan, which is entered first, and whose state is passed on. For several kinds of work,
            nest `leading`.
        options: `store`, `servers`, `lease_ttl`, `on_event`; see `Options`.

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
    """
    # These raise errors for mistakes when the program starts, and not in the log of a process that serves on.
    Standing(name, print, **options)
    require_async(name, work)
    find_store(options.get("store"), options.get("servers"))

    @contextlib.asynccontextmanager
    async def entered(app: Any) -> AsyncIterator[Any]:
        async with contextlib.AsyncExitStack() as stack:
            state = await stack.enter_async_context(lifespan(app)) if lifespan else None
            task = asyncio.create_task(work_while_leading(name, work, **options), name=f"politics-{name}")
            try:
                yield state
            finally:
                task.cancel()
                await asyncio.wait({task})

    return entered
