"""Jobs that run in the parent of a real development server's reloader cause a warning. Those in its child do not."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import until

JOBS = """
import logging, os, sys
from politics import Scheduler

is_child = "WERKZEUG_RUN_MAIN" in os.environ or "RUN_MAIN" in os.environ
role = "child" if is_child else "parent"
logging.basicConfig(format=f"{role} %(levelname)s %(message)s")
jobs = Scheduler("shop", store="memory://", announce=False)
jobs.every(0.1, name="ping")(lambda: print(role, "ran", flush=True))
jobs.start()
"""
FLASK = """
import flask
flask.Flask("shop").run(debug=True, host="127.0.0.1", port=0)
"""
DJANGO = """
from django.conf import settings
from django.core.management import execute_from_command_line
settings.configure(DEBUG=True, SECRET_KEY="test", ROOT_URLCONF=__name__)
urlpatterns = []
execute_from_command_line()
"""


@pytest.mark.parametrize(
    ("server", "arguments"), [(FLASK, []), (DJANGO, ["runserver", "127.0.0.1:0"])], ids=["flask", "django"]
)
def test_only_the_parent_warns(tmp_path: Path, server: str, arguments: list[str]) -> None:
    (tmp_path / "app.py").write_text(JOBS + server)
    log = tmp_path / "log"
    with log.open("w") as output:
        command = [sys.executable, "app.py", *arguments]
        parent = subprocess.Popen(command, cwd=tmp_path, stdout=output, stderr=output, start_new_session=True)

    def warns(role: str) -> bool:
        return any(f"{role} WARNING" in line and "reloader" in line for line in log.read_text().splitlines())

    def child_runs_while_serving() -> bool:
        pattern = r"(?s)(Debugger is active|Watching for file changes).*child ran.*child ran"
        return re.search(pattern, log.read_text()) is not None

    try:
        until(lambda: warns("parent"), "the parent's warning")
        until(child_runs_while_serving, "two runs in the child")
        assert not warns("child")
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(parent.pid, signal.SIGKILL)
        parent.wait()
