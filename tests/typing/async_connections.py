"""A fenced write and a queued task in an application's async transaction. Type-checked, never run."""

from datetime import timedelta
from typing import Any, assert_type

from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session

from politics import FenceGuard, Term
from politics.jobs import Jobs, Receipt

engine = create_async_engine("postgresql+asyncpg://localhost/shop")
sessions = async_sessionmaker(engine)
jobs = Jobs("postgresql://localhost/shop")
guard = FenceGuard("stock")


@jobs.task
def reorder(apples: int) -> str:
    return f"ordered {apples}"


async def start() -> None:
    async with engine.begin() as connection:
        await guard.aprepare(connection)
        assert_type(await jobs.alater(reorder, 10, key="first", on=connection), Receipt)


async def count_stock(term: Term) -> None:
    async with sessions.begin() as session:
        await guard.acheck(session, term.fence)
        await session.execute(text("UPDATE stock SET apples = 0"))
        receipt = await reorder.alater(40, priority=5, run_at=timedelta(minutes=1), on=session)
    assert_type(receipt, Receipt)
    assert_type(await receipt.aresult(timeout=timedelta(minutes=2)), Any)
    await reorder.alater(40, once=term)


async def mistakes(term: Term, blocking: Session) -> None:
    await reorder.alater(40, on=blocking)  # type: ignore[arg-type]
    await reorder.alater(40, on=engine)  # type: ignore[arg-type]
    await reorder.alater(40, priority="high")  # type: ignore[arg-type]
    await guard.acheck(sessions(), term)  # type: ignore[arg-type]
