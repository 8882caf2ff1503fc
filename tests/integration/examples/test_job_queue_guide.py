"""The snippets of the job queue's guide and reference, on an SQLite file."""

import asyncio
import re
import textwrap
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, event, text

from politics import FenceGuard, StaleFence
from politics.jobs import Jobs, JobWorker, NoResult, current_job
from tests.support.documentation import blocks
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Any]:
    """An engine for the application's database, which has the private videos 7 and 8."""
    engine = create_engine(f"sqlite:///{tmp_path}/app.db")
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE videos (id INTEGER, public BOOLEAN)"))
        connection.execute(text("INSERT INTO videos VALUES (7, false), (8, false)"))
    yield engine
    engine.dispose()


def public_videos(engine: Any) -> list[int]:
    with engine.connect() as connection:
        return list(connection.scalars(text("SELECT id FROM videos WHERE public")))


def test_embedded_worker_uses_the_engine_in_the_applications_loop(engine: Any, tmp_path: Path) -> None:
    (code,) = [code for code in blocks(ROOT / "docs/jobs.md") if "async with JobWorker" in code]
    code = code.replace("postgresql://app@db.example.com/app", f"sqlite:///{tmp_path}/app.db")
    code = code.replace("postgresql+psycopg://app@db.example.com/app", f"sqlite+aiosqlite:///{tmp_path}/app.db")
    app: dict[str, Any] = {"__name__": "app"}
    exec(code, app)
    loops = []
    event.listen(app["engine"].sync_engine, "commit", lambda _: loops.append(asyncio.get_running_loop()))

    async def serve() -> None:
        async with app["lifespan"](None):
            receipt = await app["publish"].alater(7)
            await receipt.aresult(timeout=DEADLINE)
        assert loops == [asyncio.get_running_loop()]

    with closing(app["jobs"]):
        asyncio.run(serve())
    assert public_videos(engine) == [7]


def test_a_jobs_own_guard_rejects_only_an_earlier_attempt_of_that_job(engine: Any, tmp_path: Path) -> None:
    page = (ROOT / "docs/jobs.md").read_text()
    (snippet,) = re.findall(r"^    job = current_job\(\)\n(?:    .*\n)+", page, re.MULTILINE)
    code = textwrap.dedent(snippet).replace("(...)", '(text(f"UPDATE videos SET public = true WHERE id = {video}"))')
    jobs = Jobs(f"sqlite:///{tmp_path}/jobs.db")

    @jobs.task(name="publish", retries=0)
    def publish(video: int) -> None:
        names = {"current_job": current_job, "FenceGuard": FenceGuard, "text": text}
        exec(code, names, {"engine": engine, "video": video})

    with closing(jobs):
        overtaken = publish.later(7)
        other = publish.later(8)
        second_attempt = FenceGuard(f"job-{overtaken.id}")
        with engine.begin() as connection:
            second_attempt.prepare(connection)
            second_attempt.check(connection, 2)
        with JobWorker(jobs, concurrency=1):
            other.result(DEADLINE)
            with pytest.raises(NoResult, match=StaleFence.__name__):
                overtaken.result(DEADLINE)
    assert public_videos(engine) == [8]
