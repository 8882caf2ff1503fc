"""In a thread and in an isolated run, the log shows a swallowed stop request and a stray cancellation."""

import pytest

from tests.support.applications import Applications
from tests.support.waiting import DEADLINE, until

PROGRAM = """
import asyncio, logging
from politics import TokenWorker

def swallow(term):
    print("job has started", flush=True)
    term.lost.wait()
    try:
        term.check()
    except BaseException:
        pass

async def await_canceled_task(term):
    task = asyncio.create_task(asyncio.sleep(3600))
    task.cancel()
    await task

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    TokenWorker(group="job", iteration_length=3600, announce=False, isolate_runs={isolated}).process({job})
"""


@pytest.fixture
def apps(tmp_path, old_store, monkeypatch):
    monkeypatch.setenv("POLITICS_STORE", old_store)
    with Applications(tmp_path) as apps:
        yield apps


@pytest.mark.parametrize("isolated", [False, True])
def test_swallowed_stop_request_interrupts_the_run(apps, isolated):
    (apps.folder / "app.py").write_text(PROGRAM.format(isolated=isolated, job="swallow"))
    app = apps.start("app.py")
    until(lambda: "job has started" in apps.read("log"))
    app.terminate()
    assert app.wait(DEADLINE) == 0
    (warning,) = [line for line in apps.read("log").splitlines() if "was interrupted" in line]
    assert warning.startswith("WARNING")
    assert "SIGTERM" in warning


@pytest.mark.parametrize("isolated", [False, True])
def test_escaped_cancellation_keeps_its_traceback(apps, isolated):
    (apps.folder / "app.py").write_text(PROGRAM.format(isolated=isolated, job="await_canceled_task"))
    apps.start("app.py")
    until(lambda: "failed after" in apps.read("log"))
    until(lambda: "in await_canceled_task" in apps.read("log"))
