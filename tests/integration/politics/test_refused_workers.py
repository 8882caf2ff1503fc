"""A background worker outlasts a PostgreSQL server on which its role does not exist yet."""

import contextlib
import secrets
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import election.retries
from politics import Scheduler, ShardWorker, TokenWorker
from politics.jobs import Jobs, JobWorker
from politics.leading.while_leading import WhileLeading
from politics.monitoring import Monitor
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import until

Job = Callable[[], None]


@pytest.fixture(scope="module")
def server() -> Iterator[PostgreSQLServer]:
    with PostgreSQLServer() as started:
        yield started


@pytest.fixture
def role(monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the name of a missing role, which also names the group."""
    monkeypatch.setattr(election.retries, "REFUSAL_PAUSES_SECONDS", (0.1,))
    return f"shop_{secrets.token_hex(4)}"


def scheduler(group: str, url: str, job: Job) -> Scheduler:
    jobs = Scheduler(group, store=url, lease_ttl=1)
    jobs.every(1, name="job")(job)
    return jobs


def token_worker(group: str, url: str, job: Job) -> TokenWorker:
    class Worker(TokenWorker):
        def perform(self, term: object) -> None:
            job()

    return Worker(group=group, store=url, lease_ttl=1)


def shard_worker(group: str, url: str, job: Job) -> ShardWorker:
    class Worker(ShardWorker):
        def perform(self, shard: int, term: Any) -> None:
            job()
            term.lost.wait()

    return Worker(group=group, store=url, lease_ttl=1, shards=1)


@pytest.mark.parametrize("make", [scheduler, token_worker, shard_worker])
def test_worker_is_running_and_ready_only_once_its_role_exists(
    server: PostgreSQLServer, role: str, make: Callable[[str, str, Job], Any]
) -> None:
    seen_by_job: list[bool] = []
    worker = make(role, server.url_of("postgres", role), lambda: seen_by_job.append(worker.running))
    monitor = Monitor(worker)
    with worker:
        until(lambda: not worker.running)
        assert not monitor.ready
        server.sql(f"CREATE ROLE {role} LOGIN SUPERUSER")
        until(lambda: seen_by_job and monitor.ready)
        assert all(seen_by_job)


def test_worker_is_a_peer_only_once_its_role_exists(server: PostgreSQLServer, role: str) -> None:
    refused = token_worker(role, server.url_of("postgres", role), lambda: None)
    with token_worker(role, server.url_of("postgres"), lambda: None) as other, refused:
        until(lambda: not refused.running and not other.peers())
        server.sql(f"CREATE ROLE {role} LOGIN SUPERUSER")
        until(lambda: refused.running and other.peers())


def test_service_starts_once_its_role_exists(
    server: PostgreSQLServer, role: str, caplog: pytest.LogCaptureFixture
) -> None:
    started = threading.Event()
    url = server.url_of("postgres", role)
    with WhileLeading(role, start=started.set, stop=lambda: None, store=url, lease_ttl=1):
        until(lambda: f"{role}: nothing runs" in caplog.text)
        server.sql(f"CREATE ROLE {role} LOGIN SUPERUSER")
        until(started.is_set)


def test_job_worker_runs_tasks_once_its_role_exists(server: PostgreSQLServer, role: str) -> None:
    ran = threading.Event()
    with contextlib.closing(Jobs(server.url_of("postgres", role))) as jobs:

        @jobs.task
        def bill() -> None:
            ran.set()

        with JobWorker(jobs) as worker:
            until(lambda: not worker.running)
            server.sql(f"CREATE ROLE {role} LOGIN SUPERUSER")
            bill.later()
            until(ran.is_set)
            assert worker.running
