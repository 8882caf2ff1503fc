"""`politics work`, with real processes and signals."""

import contextlib
import os
import re
import secrets
import signal
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import typer

from politics.cli.jobs.work import work
from politics.jobs import Jobs, JobWorker, NoResult, current_job
from politics.jobs.admin import JobAdmin
from tests.support.other_platforms import elsewhere
from tests.support.processes import ROOT, Process, alive, running
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until


class Site:
    """An application's database and worker processes."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack, url: str = "") -> None:
        self.url, self.diary, self._stack = url or f"sqlite:///{folder}/jobs.db", folder / "diary", stack
        self.diary.touch()
        self.jobs = stack.enter_context(contextlib.closing(Jobs(self.url)))

    def work(self, *options: object, lease: float = 30.0, env: Mapping[str, str] | None = None) -> Process:
        """Start a worker and wait until it is ready."""
        env = {"JOBS": self.url, "DIARY": str(self.diary), "LEASE": str(lease), "PYTHONPATH": str(ROOT), **(env or {})}
        command = [sys.executable, "-m", "politics", "work", "tests.integration.politics.jobs.app:jobs", *options]
        process = self._stack.enter_context(running(*command, env=env))
        process.line("waiting for jobs")
        return process

    def later(self, task: str, *args: Any, queue: str = "default", **options: Any) -> Any:
        """Enqueue a call by name, because only the workers import the tasks."""
        return self.jobs.receipt(self.jobs.queue(queue).put({"task": task, "args": args}, **options))

    def wait(self, line: str) -> None:
        """Wait until a task has logged this line."""
        until(lambda: line in self.lines(), line)

    def lines(self) -> list[str]:
        return self.diary.read_text().splitlines()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        yield Site(tmp_path, stack)


def test_log_names_the_database_by_its_absolute_path(site: Site, tmp_path: Path) -> None:
    worker = site.work("--processes", 1, env={"JOBS": "sqlite:///~/jobs.db", "HOME": str(tmp_path)})
    worker.popen.terminate()
    assert site.url in worker.result()[1]


def test_first_signal_lets_running_jobs_finish(site: Site) -> None:
    job, worker = site.later("rest"), site.work("--processes", 1)
    site.wait("rest")
    worker.popen.terminate()
    worker.line("default, alone: SIGTERM: stopping")
    left = site.later("tell", "too late")
    site.diary.write_text("end\n")
    code, _ = worker.result()
    assert code == 0
    assert job.result(0) == 1
    with pytest.raises(TimeoutError):
        left.result(0)


def test_second_signal_releases_running_jobs(site: Site) -> None:
    job, worker = site.later("block"), site.work("--queues", "default")
    site.wait("block")
    worker.popen.send_signal(signal.SIGINT)
    worker.line("SIGINT: stopping")
    worker.popen.send_signal(signal.SIGINT)
    code, log = worker.result()
    assert code == 124
    assert "releasing it" in log
    site.jobs.task(name="block")(lambda: current_job().attempt)
    with JobWorker(site.jobs):
        assert job.result(DEADLINE) == 2


OUTLASTS_GRACE = """
import atexit, sys, threading
atexit.register(lambda: print("at exit:", receipt.status().state))  # before ours, so it runs after them

from politics.jobs import Jobs, JobWorker

jobs = Jobs(sys.argv[1], lease=600)

@jobs.task(queue=sys.argv[2], retries=0)
def hang():
    print("begun", flush=True)
    threading.Event().wait()

receipt = hang.later()
JobWorker(jobs, grace=0.1).run()
"""


def test_task_that_outlasts_grace_is_released_after_the_exit_handlers(url: str) -> None:
    queue = secrets.token_hex(8)
    with running(sys.executable, "-c", OUTLASTS_GRACE, url, queue) as worker:
        worker.line("begun")
        worker.popen.terminate()
        code, output = worker.result()
    assert code == 124
    assert "at exit: running" in output
    with contextlib.closing(Jobs(url)) as jobs, jobs.queue(queue).claim(0) as job:
        attempt = job.attempt
    assert attempt == 2


def test_async_task_that_ignores_its_timeout_fails_and_ends_the_worker(site: Site) -> None:
    job = site.later("ignore_timeout", retries=0)
    code, _ = site.work("--queues", "default", "--grace", 0.2).result()
    assert code == 124
    with pytest.raises(NoResult, match="JobTimedOut"):
        job.result(0)


def test_repeated_queues_option_adds_queues(site: Site) -> None:
    receipts = [site.later("whoami", queue=queue) for queue in ("default", "alone", "third")]
    site.work("--queues", "alone,third", "--queues", "default", "--processes", 1)
    assert all(receipt.result(DEADLINE) for receipt in receipts)


def test_timeout_kills_the_child_but_not_the_worker(site: Site) -> None:
    hang = site.later("hang", queue="alone", retries=0)
    worker = site.work("--processes", 1, "--metrics-port", 0)
    with pytest.raises(NoResult, match=r"timeout of 0\.3 s"):
        hang.result(DEADLINE)
    assert site.later("whoami", queue="alone").result(DEADLINE) != worker.popen.pid
    port = re.search(r"metrics on port (\d+)", worker.line("metrics on port"))
    assert port

    def metrics() -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{port[1]}/metrics", timeout=DEADLINE) as answer:
            return str(answer.read().decode())

    until(lambda: 'politics_jobs_total{result="done",task="whoami"} 1.0' in metrics())
    assert 'politics_jobs_total{result="failed",task="hang"} 1.0' in metrics()
    assert http_status(worker, "/readyz") == 200


def http_status(worker: Process, path: str) -> int:
    (port,) = re.findall(r"metrics on port (\d+)", worker.line("metrics on port"))
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=DEADLINE) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


@pytest.mark.xdist_group("jobs")
def test_worker_is_ready_only_while_its_database_answers(site: Site, postgresql: PostgreSQLServer) -> None:
    with Proxy(postgresql.port) as proxy:
        with proxy.holding(proxy.answers):
            url = postgresql.url.replace(f":{postgresql.port}", f":{proxy.port}")
            worker = site.work("--queues", "readiness", "--metrics-port", 0, env={"JOBS": url})
            until(lambda: http_status(worker, "/healthz") == 200)
            assert http_status(worker, "/readyz") == 503
        until(lambda: http_status(worker, "/readyz") == 200)

        proxy.refuse()
        proxy.cut()
        until(lambda: http_status(worker, "/readyz") == 503)
        assert http_status(worker, "/healthz") == 200
        proxy.accept()
        until(lambda: http_status(worker, "/readyz") == 200)


EXPORTER = """
import signal, subprocess
from politics.jobs import Jobs

# On a busy host, the parent's second SIGTERM would kill a child that is still exiting, and hide its status.
signal.signal(signal.SIGTERM, signal.SIG_IGN)
jobs = Jobs("sqlite:///jobs.db")

@jobs.task
def export():
    subprocess.run("trap 'sleep 0.1; rm busy; exit' TERM; touch busy; sleep 600 & wait", shell=True)

export.later()
"""


@pytest.mark.real_time(reason="the command has 2 s between SIGTERM and SIGKILL")
def test_command_of_an_abandoned_job_can_clean_up(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(EXPORTER)
    busy = tmp_path / "busy"
    command = [sys.executable, "-m", "politics", "work", "shop.py", "--processes", "1", "--grace", "0.1"]
    with running("env", "-C", tmp_path, *command) as worker:
        until(busy.exists, "the command")
        assert worker.stop() == 124
        until(lambda: not busy.exists(), "its clean-up")


def test_job_that_kills_its_process_is_dead_lettered(site: Site) -> None:
    poison = site.later("poison", queue="alone", retries=1)
    worker = site.work("--processes", 1, "--queues", "alone", lease=0.5)
    worker.line(f"was killed by SIGKILL in job {poison.id} (poison): starting another one")
    until(lambda: len(site.lines()) == 2)  # two attempts; a third process then dead-letters the job
    with pytest.raises(NoResult, match="its worker has died"):
        poison.result(DEADLINE)
    assert len(site.lines()) == 2
    site.later("whoami", queue="alone").result(DEADLINE)
    assert worker.stop() == 0


@pytest.mark.nightly
def test_job_that_a_child_has_dropped_runs_again(empty: str, tmp_path: Path) -> None:
    engine_url = empty.replace("postgresql:", "postgresql+psycopg:").replace("mysql:", "mysql+pymysql:")
    with contextlib.ExitStack() as stack:
        site = Site(tmp_path, stack, empty)
        dropped = site.later("roll_back", engine_url)
        site.work("--processes", 1, lease=1.0)
        assert dropped.result(DEADLINE) > 1


def test_child_disowns_a_dropped_job_but_not_the_one_that_it_runs(site: Site) -> None:
    dropped = site.later("roll_back", site.url)
    long = site.later("rest")
    site.work("--processes", 1, lease=4.0)
    site.wait("rest")
    admin = JobAdmin(site.jobs.database)

    def holder(receipt: Any) -> str:
        details: Any = admin.show(receipt.id)
        return str(details.holder)

    until(lambda: "dropped" in holder(dropped))
    assert "dropped" not in holder(long)
    site.diary.write_text("end\n")


def test_parent_renews_the_lease_of_a_blocked_child(site: Site) -> None:
    """SIGSTOP stands in for a C call that holds the GIL."""
    job, worker = site.later("rest"), site.work("--processes", 1, lease=6.0)
    site.wait("rest")
    admin = JobAdmin(site.jobs.database)

    def end() -> float:
        held: Any = admin.show(job.id)
        return time.monotonic() + float(held.seconds)

    holder: Any = admin.show(job.id)
    child = int(holder.holder.rpartition(":")[2])
    assert not [*admin.held_by(child)], "a pid alone must not match, because containers reuse pids"
    os.kill(child, signal.SIGSTOP)
    try:
        before = end()
        until(lambda: end() > before + 1)
    finally:
        os.kill(child, signal.SIGCONT)
    site.diary.write_text("end\n")
    assert job.result(DEADLINE) == 1
    assert worker.stop() == 0


def test_dead_child_is_replaced_on_macos(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    worker = site.work("--processes", 1, "--queues", "alone", env=elsewhere("darwin"))
    first = site.later("whoami", queue="alone").result(DEADLINE)
    os.kill(first, signal.SIGKILL)
    worker.line(f"process {first} was killed by SIGKILL")
    assert site.later("whoami", queue="alone").result(DEADLINE) != first
    assert worker.stop() == 0


@pytest.mark.skipif(sys.platform != "linux", reason="needs real-time signals")
def test_child_is_replaced_after_a_signal_without_a_name(site: Site) -> None:
    worker = site.work("--processes", 1, "--queues", "alone")
    first = site.later("whoami", queue="alone").result(DEADLINE)
    os.kill(first, signal.SIGRTMIN + 1)
    worker.line(f"signal {signal.SIGRTMIN + 1}")
    assert site.later("whoami", queue="alone").result(DEADLINE) != first
    assert worker.stop() == 0


def test_children_exit_when_the_parent_is_killed(site: Site) -> None:
    worker = site.work("--processes", 1)
    child = site.later("tell", "hello").result(DEADLINE)
    worker.kill()
    until(lambda: not alive(child))


def test_invalid_arguments_are_rejected(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JOBS", site.url)
    monkeypatch.setenv("DIARY", str(site.diary))
    for target, options, message in (
        (
            "tests.integration.politics.jobs.app:job",
            {},
            "job in tests.integration.politics.jobs.app does not exist. Available: jobs",
        ),
        ("C:/shop/app.py", {}, "No such file: C:/shop/app.py"),
        ("tests.integration.politics.jobs.app:Jobs", {}, "Jobs in tests.integration.politics.jobs.app is not a Jobs"),
        ("tests.integration.politics.jobs.app:", {}, "Invalid target"),
        ("tests.integration.politics.jobs.app:jobs", {"queues": ["alone"]}, "hang has a timeout"),
        ("tests.integration.politics.jobs.app:jobs", {"processes": 2, "concurrency": 2}, "--concurrency"),
    ):
        with pytest.raises(typer.BadParameter) as caught:
            work(target, **options)  # type: ignore[arg-type]
        assert message in str(caught.value)


def test_frozen_program_does_not_start_copies_of_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(typer.BadParameter, match="frozen"):
        work("tests.integration.politics.jobs.app:jobs", processes=2)
