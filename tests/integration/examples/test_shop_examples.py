"""The recipes in docs/web-applications.md, each on a real server with two worker processes."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from election import look, open_register
from tests.support.commands import politics
from tests.support.processes import ROOT, Process, free_port, run, running
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.nightly

WEB = ROOT / "examples" / "web"
BIN = Path(sys.executable).parent
JOB = "shop/send_reports"
# uvicorn's health check must outlast a slow start, but end well before `DEADLINE`: if we kill a process that has not
# answered it yet, uvicorn handles no signal until the check times out.
SERVERS = {
    "fastapi": (".", "uvicorn fastapi_shop:app --app-dir . --workers 2 --timeout-worker-healthcheck 30 --port {port}"),
    "django": ("django_shop", "gunicorn shop.wsgi --workers 2 --preload --bind 127.0.0.1:{port}"),
    "flask": ("flask_shop", "gunicorn app:app --workers 2 --bind 127.0.0.1:{port}"),
}


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Work in a copy of the examples, with a store and a temporary directory of this test's own."""
    shutil.copytree(WEB, tmp_path / "web")
    monkeypatch.setenv("POLITICS_STORE", url := f"sqlite:///{tmp_path}/leases.db")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
    return url


@contextlib.contextmanager
def serving(command: str) -> Iterator[Process]:
    program, *arguments = command.split()
    with running(BIN / program, *arguments) as server:
        try:
            yield server
        finally:
            server.stop()  # also stops its worker processes
            print(*server.lines, sep="\n")


def get(port: int, path: str) -> httpx.Response | None:
    try:
        response = httpx.get(f"http://127.0.0.1:{port}{path}", timeout=DEADLINE, trust_env=False)
    except httpx.TransportError:
        return None
    return response if response.is_success else None


def scrape(port: int) -> dict[str, float]:
    """Return the samples that have no labels other than the group and `result="done"`."""
    response = until(lambda: get(port, "/metrics"))
    assert response.headers["content-type"].startswith("text/plain")
    samples = [sample for family in text_string_to_metric_families(response.text) for sample in family.samples]
    return {s.name: s.value for s in samples if s.labels in ({"group": JOB}, {"group": JOB, "result": "done"})}


def holder(store: str) -> int:
    with contextlib.closing(open_register(store)) as register:
        record = look(register, JOB)
    assert record
    return record.pid


def django(*arguments: str) -> None:
    subprocess.run([sys.executable, "-m", "django", *arguments], check=True, capture_output=True, timeout=DEADLINE)


@pytest.mark.parametrize("framework", SERVERS)
def test_recipe(framework: str, store: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (folder, command), port = SERVERS[framework], free_port()
    monkeypatch.chdir(tmp_path / "web" / folder)
    if framework == "django":
        django("migrate")  # its system checks import the jobs
        assert not (tmp_path / "leases.db").exists(), "a management command must not start the jobs"
    if framework == "fastapi":
        run(sys.executable, "fastapi_shop.py", cwd=Path.cwd())
    with serving(command.format(port=port)) as server:
        until(lambda: get(port, "/jobs/health"), "healthy jobs")
        until(lambda: politics("trigger", JOB, "--wait", DEADLINE).status == 0, "a run")
        until(lambda: scrape(port).get("politics_slots_total") == 1, "the run to be counted")

        # Whichever process answers now has not run the job, and must report it all the same.
        os.kill(holder(store), signal.SIGKILL)
        samples = until(lambda: scrape(port))
        assert samples["politics_slots_total"] == 1
        assert samples["politics_last_slot_done_timestamp_seconds"] > 0
        alerted_on = set(re.findall(r"politics_\w+", (ROOT / "deploy/alerts.yaml").read_text()))
        alerted_on.remove("politics_problem")  # a healthy group has none
        alerted_on.remove("politics_job_worker_ready")  # only `politics work` has it
        until(lambda: alerted_on <= {*re.findall(r"^(\w+){", until(lambda: get(port, "/metrics")).text, re.MULTILINE)})

        with running(sys.executable, "-m", "politics", "trigger", JOB):
            until(lambda: sum("sent the sales report" in line for line in server.lines) == 2, "half of a second run")
    output = server.result()[1]
    assert output.count("sent the support report") == 2, "the shutdown waits for the job"
    assert "was interrupted" not in output
    history = politics("history", JOB, "--json").out
    assert history.count(json.dumps("done")) == 2


def test_fastapi_job_and_handlers_share_postgresql(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(WEB)
    port = free_port()
    with PostgreSQLServer() as database:
        monkeypatch.setenv("DATABASE_URL", f"postgresql+asyncpg://postgres@{database.address}/postgres")
        run(sys.executable, "fastapi_shop.py", cwd=WEB)
        with serving(SERVERS["fastapi"][1].format(port=port)) as server:
            until(lambda: get(port, "/jobs/health"), "healthy jobs")
            for total in (5, 10):
                for _ in range(5):
                    url = f"http://127.0.0.1:{port}/orders/apple"
                    httpx.post(url, timeout=DEADLINE, trust_env=False).raise_for_status()
                until(lambda: politics("trigger", JOB, "--wait", DEADLINE).status == 0, "a run")
                server.line(f"sent the support report on {total} orders")
        assert database.sql("SELECT count(*) FROM orders") == [(10,)]


def test_django_jobs_run_as_a_separate_process(store: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path / "web" / "django_shop")
    django("migrate")
    with serving("politics run shop.jobs:jobs") as process:
        until(lambda: politics("trigger", JOB, "--wait", DEADLINE).status == 0, "a run")
        process.line("sent the support report to 0 users")


def test_page_shows_the_example_files() -> None:
    page = (ROOT / "docs/web-applications.md").read_text()
    texts = [re.sub(r'\A""".*?"""\n+', "", path.read_text(), flags=re.DOTALL) for path in WEB.rglob("*.py")]
    recipes = re.findall(r"^```py(?:thon)?\n(.*?)^```$", page.partition("## Turn on logging")[0], re.M | re.S)
    assert len(recipes) == 2
    assert [code for code in recipes if not any(code in text for text in texts)] == []
