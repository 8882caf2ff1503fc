"""Lets a coroutine finish a wait that its caller must not cut short, such as that for a job's clean-up."""

import asyncio
import contextlib
import sys
from collections.abc import Iterator
from typing import Any


class DeferredCancellation:
    """Catches the cancellations of the current task. The caller raises `error` once it has finished waiting."""

    def __init__(self) -> None:
        self.error: asyncio.CancelledError | None = None

    @contextlib.contextmanager
    def catching(self) -> Iterator[None]:
        """End the block if it is canceled, and keep the error."""
        # anyio cancels a task again at every turn of the loop, so a caller that waits again would keep a core busy.
        anyio = sys.modules.get("anyio") if self.error else None
        with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
            try:
                yield
            except asyncio.CancelledError as error:
                self.error = error

    async def wait(self, *futures: asyncio.Future[Any]) -> None:
        """Wait until all these futures are done."""
        while pending := [future for future in futures if not future.done()]:
            with self.catching():
                await asyncio.wait(pending)
