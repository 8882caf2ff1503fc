"""The `leading` lifespan for ASGI applications."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from election import BadPolicy, BadStoreURL, ask_to_resign, open_register
from politics.integrations.asgi import AsyncTerm, Lifespan, leading
from tests.support.leaks import free, run
from tests.support.waiting import SOON, STEADY_TTL

TTL = 600.0
"""Long enough that no lease expires during a test."""


class Application:
    """A fake application that records its lifecycle."""

    def __init__(self) -> None:
        self.story: list[str] = []

    @contextlib.asynccontextmanager
    async def lifespan(self, app: Any) -> AsyncIterator[dict[str, int]]:
        assert app is self
        self.story.append("opened")
        yield {"connections": 3}
        self.story.append("closed")

    async def work(self, term: AsyncTerm) -> None:
        self.story.append("works")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            self.story.append("cleaned up" if term.valid else "too late")

    async def serve(self, lifespan: Lifespan, until: str) -> Any:
        """Run the lifespan until the event `until` is recorded, and return its state."""
        async with lifespan(self) as state:
            while until not in self.story:
                await asyncio.sleep(0.005)
        return state


def test_inner_lifespan_wraps_the_work_and_passes_its_state(old_store: str) -> None:
    app = Application()
    lifespan = leading("billing", app.work, announce=False, lifespan=app.lifespan, store=old_store, lease_ttl=TTL)
    assert run(old_store, lambda: app.serve(lifespan, "works")) == {"connections": 3}
    assert app.story == ["opened", "works", "cleaned up", "closed"]


@pytest.mark.parametrize("error", [None, ConnectionError("cannot close the connection")], ids=["returns", "raises"])
def test_shutdown_ends_a_job_that_catches_its_cancellation(
    old_store: str, error: Exception | None, caplog: pytest.LogCaptureFixture
) -> None:
    app = Application()

    async def work(term: AsyncTerm) -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await app.work(term)
        if error:
            raise error

    async def main() -> None:
        async with asyncio.timeout(SOON):
            await app.serve(leading("billing", work, announce=False, store=old_store, lease_ttl=TTL), "works")

    run(old_store, main)
    assert app.story == ["works", "cleaned up"]
    assert ("cannot close" in caplog.text) == bool(error)


def test_handover_request_does_not_interrupt_the_clean_up_of_a_shutdown(old_store: str) -> None:
    app = Application()

    async def work(term: AsyncTerm) -> None:
        try:
            await app.work(term)
        finally:
            with contextlib.closing(open_register(old_store)) as register:
                ask_to_resign(register, "billing")
            await term.wait_lost()
            await asyncio.sleep(0.05)
            app.story.append("flushed")

    async def main() -> None:
        async with asyncio.timeout(SOON):
            await app.serve(leading("billing", work, announce=False, store=old_store, lease_ttl=STEADY_TTL), "works")

    run(old_store, main)
    assert app.story == ["works", "cleaned up", "flushed"]


def test_lifespans_can_be_nested_and_reentered(old_store: str) -> None:
    app, seen = Application(), list[str]()

    async def other(term: AsyncTerm) -> None:
        seen.append(term.name)

    inner = leading("mailing", other, announce=False, store=old_store, lease_ttl=TTL)
    lifespan = leading("billing", app.work, announce=False, lifespan=inner, store=old_store, lease_ttl=TTL)
    for _ in range(2):
        app.story.clear()

        async def both() -> None:
            async with lifespan(app) as state:
                assert state is None
                while not (seen and app.story):
                    await asyncio.sleep(0.005)

        run(old_store, both)
        assert free(old_store, "mailing")
        seen.clear()


def test_application_errors_propagate(old_store: str) -> None:
    app = Application()

    @contextlib.asynccontextmanager
    async def failing(app: Any) -> AsyncIterator[None]:
        raise ZeroDivisionError
        yield

    async def serve_and_fail() -> None:
        async with leading("billing", app.work, announce=False, store=old_store, lease_ttl=TTL)(app):
            while "works" not in app.story:
                await asyncio.sleep(0.005)
            raise KeyError

    async def fail() -> None:
        with pytest.raises(ZeroDivisionError):
            await app.serve(
                leading("billing", app.work, announce=False, lifespan=failing, store=old_store, lease_ttl=TTL), "works"
            )
        assert app.story == []
        with pytest.raises(KeyError):
            await serve_and_fail()

    run(old_store, fail)
    assert app.story == ["works", "cleaned up"]


def test_invalid_settings_are_rejected_at_start_up() -> None:
    work = Application().work
    with pytest.raises(BadPolicy, match="lease_ttl"):
        leading("billing", work, lease_ttl=0)
    with pytest.raises(BadStoreURL, match="nonsense"):
        leading("billing", work, announce=False, store="nonsense://")
    with pytest.raises(BadPolicy, match=r"billing .* async"):
        leading("billing", print)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="option stor"):
        leading("billing", work, stor="memory://")  # type: ignore[call-arg]
