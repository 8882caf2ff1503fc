"""The snippets of the job queue's guide and reference, on an SQLite file."""

import asyncio
import re
import textwrap
from collections.abc import Iterator
from contextlib import closing
from contextvars import Context
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest.mock import Mock

import pytest
from sqlalchemy import create_engine, event, text

from politics import FenceGuard, StaleFence
from politics.jobs import Job, Jobs, JobWorker, NoResult, current_job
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
    page = (ROOT / "docs/queue-reference.md").read_text()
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


def run_block(containing: str, tmp_path: Path) -> dict[str, Any]:
    """Run a block of the guide with its SQLite files in `tmp_path`, and return its names. Its `print` is a mock."""
    (code,) = [code for code in blocks(ROOT / "docs/jobs.md") if containing in code]
    app: dict[str, Any] = {"__name__": "app", "print": Mock()}
    exec(code.replace("sqlite:///", f"sqlite:///{tmp_path}/"), app)
    return app


@pytest.mark.parametrize("is_key_free", [False, True])
def test_video_that_is_replaced_after_its_job_has_started_is_encoded(is_key_free: bool, tmp_path: Path) -> None:
    app = run_block("def replace_video", tmp_path)
    with app["engine"].begin() as connection:
        connection.execute(text("CREATE TABLE videos AS SELECT 7 AS id, 'none' AS path"))
    encoded: SimpleQueue[str] = SimpleQueue()
    replacements = ["new.mov"]

    def replace_once() -> None:
        if replacements:
            app["replace_video"](7, replacements.pop())

    def replace_as_another_process() -> None:
        Context().run(replace_once)  # outside the task, which may not enqueue under its own key

    def current_job_after_a_change() -> Job:
        replace_as_another_process()
        return current_job()

    def encode(line: str) -> None:
        replace_as_another_process()
        encoded.put(line)

    app["print"] = encode
    app["current_job"] = current_job if is_key_free else current_job_after_a_change
    expected = ["encoding old.mov", "encoding new.mov"] if is_key_free else ["encoding new.mov"]
    with closing(app["jobs"]):
        app["replace_video"](7, "old.mov")
        with JobWorker(app["jobs"], concurrency=1):
            assert [encoded.get(timeout=DEADLINE) for _ in expected] == expected
    app["engine"].dispose()


def test_bad_address_is_reported_and_does_not_hold_up_the_next(tmp_path: Path) -> None:
    app = run_block("on_dead=alert", tmp_path)
    with closing(app["jobs"]):
        bad = app["send_mail"].later("ann")
        good = app["send_mail"].later("bob@example.com")
        with JobWorker(app["jobs"], concurrency=1):
            good.result(DEADLINE)
        assert bad.status().state == "dead"
    alert, mail = [call.args[0] for call in app["print"].call_args_list]
    assert "ann" in alert
    assert "not an address" in alert
    assert mail == "mailing bob@example.com"
