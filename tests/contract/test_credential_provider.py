"""`credential_provider=` on real servers whose passwords change."""

import contextlib
import json
import logging
import os
import pickle
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis

from discovery import Registry
from election import Lock, Register, StoreUnavailable, look
from election.record import State
from election.stores.connections import credentials, failed_logins
from election.stores.descriptions import public_url
from politics.jobs import Queue
from politics.ops.doctor.checks import check_store
from politics.ops.doctor.findings import Finding
from tests.support.accounts import SECRET_MARK, Account
from tests.support.commands import politics
from tests.support.forks import in_fork
from tests.support.processes import python, running
from tests.support.servers.mysql import MYSQLD, MySQLServer
from tests.support.servers.pgbouncer import PgBouncer
from tests.support.servers.redis import ReplicatedRedis, Sentinel
from tests.support.waiting import DEADLINE, SOON, until

Opened = Callable[[str], Register]


def on(*kinds: str) -> pytest.MarkDecorator:
    parameters = [pytest.param(kind, marks=pytest.mark.xdist_group(kind)) for kind in kinds]
    return pytest.mark.parametrize("account", parameters, indirect=True)


on_each_server = on("postgresql", "mysql", "redis")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory from which this process and its children import providers."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    return tmp_path


@pytest.fixture
def account(request: pytest.FixtureRequest, server_of: Callable[[str], Any], folder: Path) -> Account:
    return Account(request.param, server_of(request.param), folder)


def assert_follows_a_rotation(register: Register, account: Account) -> None:
    identity = register.identity()
    account.rotate()
    register.close()
    assert register.identity() == identity


def assert_queue_follows_a_rotation(url: str, account: Account) -> None:
    with contextlib.closing(Queue(url)) as queue:
        queue.put("before")
        account.rotate()
        queue.close()
        queue.put("after")
        assert queue.size() == 2
        assert SECRET_MARK.encode() not in pickle.dumps(queue)


def rejection(action: Callable[[], object]) -> StoreUnavailable:
    with pytest.raises(StoreUnavailable, match="credential_provider") as caught:
        action()
    assert SECRET_MARK not in "".join(traceback.format_exception(caught.value))
    return caught.value


def wait_for_renewal(register: Register, group: str) -> None:
    before = look(register, group)
    until(lambda: look(register, group) != before)


@on_each_server
def test_store_follows_a_rotation(account: Account, opened: Opened) -> None:
    assert_follows_a_rotation(opened(account.url), account)


@on("postgresql", "mysql")
def test_queue_follows_a_rotation(account: Account) -> None:
    assert_queue_follows_a_rotation(account.url, account)


@on_each_server
def test_provider_overrides_the_login_in_the_url(account: Account, opened: Opened) -> None:
    url = account.url.replace(f"{account.user}@", "nobody:wrong@").replace(":password", ":user_and_password")
    assert opened(url).identity()


@on_each_server
def test_announcements_through_the_store_log_in_too(account: Account, opened: Opened) -> None:
    with Registry(store=opened(account.url)) as provider, Registry(store=opened(account.admin_url)) as observer:
        provider.register(account.user, url="http://192.0.2.1")
        assert observer.find(account.user, timeout=DEADLINE) == "http://192.0.2.1"


@on("postgresql", "redis")
def test_change_notifications_log_in_too(account: Account, opened: Opened) -> None:
    hints = opened(account.url).watch("bill", lambda: None)
    assert hints
    with contextlib.closing(hints):
        until(lambda: hints.live)


@on_each_server
def test_rejection_is_a_refusal_at_first_and_an_outage_later(account: Account, opened: Opened) -> None:
    register = opened(account.url)
    register.identity()
    register.close()
    account.change_password()
    assert not rejection(register.identity).permanent
    assert rejection(opened(account.url).identity).permanent
    if account.kind != "redis":
        with contextlib.closing(Queue(account.url)) as queue:
            assert rejection(queue.size).permanent


@on_each_server
def test_token_is_not_logged_announced_or_pickled(
    account: Account, opened: Opened, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    register = opened(account.url)
    assert_follows_a_rotation(register, account)
    assert SECRET_MARK not in f"{caplog.text} {register!r} {pickle.dumps(register)!r}"
    assert public_url(register) == account.url.replace(f"{account.user}@", "").partition("?")[0]


@on_each_server
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_asks_the_provider_itself(account: Account, opened: Opened) -> None:
    register = opened(account.url)
    identity = register.identity()
    account.rotate()
    assert in_fork(lambda: register.identity() == identity)


@on("postgresql")
def test_behind_pgbouncer(account: Account, opened: Opened) -> None:
    with PgBouncer(account.server, checks_passwords=True) as pooler:
        url = account.url.replace(account.server.address, pooler.address)
        assert_follows_a_rotation(opened(url), account)
        assert_queue_follows_a_rotation(url, account)
        account.change_password()
        assert rejection(opened(url).identity).permanent


@pytest.mark.xdist_group("replicated-redis")
def test_sentinels_keep_their_own_password(
    server_of: Callable[[str], ReplicatedRedis], folder: Path, opened: Opened
) -> None:
    account = Account("redis", server_of("replicated-redis"), folder)
    with Sentinel(account.server.port, "requirepass theirs") as sentinel:
        options = f"sentinel_password=theirs&timeout={SOON:g}&{account.option}"
        url = f"redis+sentinel://{account.user}@{sentinel.address}/mymaster?{options}"
        assert_follows_a_rotation(opened(url), account)


@pytest.mark.xdist_group("replicated-redis")
def test_refused_check_logs_in_to_a_sentinel_once(server_of: Callable[[str], ReplicatedRedis]) -> None:
    with Sentinel(server_of("replicated-redis").port, "requirepass theirs") as sentinel:
        url = f"redis+sentinel://{sentinel.address}/mymaster?sentinel_password=wrong&timeout={SOON:g}"
        assert politics("status", "--check", "mailer", "--store", url).status == 2
        with redis.Redis.from_url(f"redis://:theirs@{sentinel.address}") as client:
            assert sum(int(entry["count"]) for entry in client.acl_log()) == 1


@on("postgresql")
def test_doctor_warns_of_a_provider_that_is_slow_for_the_lease(
    account: Account, monkeypatch: pytest.MonkeyPatch, opened: Opened
) -> None:
    def finding(ttl: float) -> Finding:
        findings = check_store(opened(f"{account.url}&prefix=staging"), True, ttl, [])
        return next(each for each in findings if each.subject == "credential_provider")

    assert finding(ttl=600).level == "fine"
    monkeypatch.setattr(credentials.LoginSource, "measure", lambda _: 4.0)
    slow = finding(ttl=10)
    assert slow.level == "advice"
    assert "4.00 s" in slow.text
    assert "12" in slow.remedy


@pytest.mark.nightly
@pytest.mark.skipif(bool(MYSQLD), reason="max_password_errors is MariaDB's")
def test_rotation_does_not_lock_the_account(folder: Path, opened: Opened, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(credentials, "REUSE_SECONDS", 0.0)  # as if a second had passed
    monkeypatch.setattr(credentials, "FALLBACK_WAIT_SECONDS", SOON)
    with MySQLServer("max-password-errors=1") as server:
        account = Account("mysql", server, folder)
        assert_follows_a_rotation(opened(account.url), account)


@pytest.fixture(params=["redis", pytest.param("mysql", marks=pytest.mark.skipif(bool(MYSQLD), reason="needs MariaDB"))])
def counted_account(request: pytest.FixtureRequest, server_of: Callable[[str], Any], folder: Path) -> Iterator[Account]:
    """An account whose failed logins are counted. MariaDB locks it after five."""
    if request.param == "redis":
        yield Account("redis", server_of("redis"), folder)
        return
    with MySQLServer("max-password-errors=5") as server:
        yield Account("mysql", server, folder)


def test_rejected_token_is_resent_only_with_backoff_while_the_provider_fails(
    counted_account: Account, opened: Opened, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failed_logins, "REFUSAL_PAUSES_SECONDS", (3600.0,))
    account = counted_account
    register = opened(account.url)
    register.identity()
    register.close()
    password = account.change_password()
    account.secret_file.unlink()
    for _ in range(10):
        assert not rejection(register.identity).permanent
    assert account.failed_logins() == 1
    account.secret_file.write_text(password)
    assert register.identity()


def test_threads_try_an_expired_token_once_while_the_provider_is_slow(
    counted_account: Account, opened: Opened, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failed_logins, "REFUSAL_PAUSES_SECONDS", (3600.0,))
    monkeypatch.setattr(credentials, "SHARED_LOGIN_SECONDS", DEADLINE)
    monkeypatch.setattr(credentials, "SHARED_FALLBACK_SECONDS", DEADLINE)
    account = counted_account
    identity = opened(account.url).identity()
    responds = sys.modules[account.user].responds
    responds.clear()
    account.rotate()
    with ThreadPoolExecutor(8) as pool:
        try:
            results = [pool.submit(opened(account.url).identity) for _ in range(8)]
            until(account.failed_logins)
        finally:
            responds.set()
        assert [result.result() for result in results] == [identity] * 8
    assert account.failed_logins() == 1


@on_each_server
@pytest.mark.nightly
@pytest.mark.real_time(reason="a 2 s lease must outlast the wait for the provider, and a pause alone would end it")
def test_hung_provider_costs_no_short_lease(account: Account, opened: Opened) -> None:
    observer = opened(account.admin_url)
    with Lock(account.user, store=opened(account.url), ttl=2) as term:
        responds = sys.modules[account.user].responds
        responds.clear()
        try:
            for _ in range(4):
                account.cut_connections()
                wait_for_renewal(observer, term.name)
            assert term.valid
        finally:
            responds.set()


@pytest.mark.parametrize(
    ("command", "status"), [("status", 1), ("status --check", 2), ("status bill mail", 1), ("doctor", 1)]
)
@pytest.mark.nightly
@on("mysql", "redis")
@pytest.mark.skipif(bool(MYSQLD), reason="Access_denied_errors is MariaDB's")
def test_refused_command_makes_at_most_two_failed_logins(account: Account, command: str, status: int) -> None:
    with_password = account.url.replace(f"{account.user}@", f"{account.user}:wrong@").partition("&")[0]
    with_tokens = account.url.replace(":password", ":wrong_token")
    no_mdns = {"POLITICS_INTERFACES": "203.0.113.1"}  # `status` would list other tests' workers, and exit with 0
    for url, expected in [(with_password, 1), (with_tokens, 2)]:
        before = account.failed_logins()
        assert politics(*command.split(), "--store", url, **no_mdns).status == status
        assert account.failed_logins() - before == expected


@on("redis")
def test_refused_status_makes_one_failed_login_and_the_next_one_tries_again(account: Account) -> None:
    password = account.change_password()
    assert "cannot be used" in politics("status", "--store", account.url).said
    assert account.failed_logins() == 1
    account.secret_file.write_text(password)
    assert "cannot be used" not in politics("status", "--store", account.url).said


@on("redis")
def test_doctor_blames_a_provider_that_hangs(account: Account, opened: Opened, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(credentials, "MAX_WAIT_SECONDS", 0.01)
    findings = check_store(opened(account.url.replace(":password", ":hang")), True, 10, [])
    loopback = ("advice", "store")
    assert [(each.level, each.subject) for each in findings] == [loopback, ("danger", "credential_provider")]


@pytest.mark.nightly
@pytest.mark.real_time(reason="the check blames the provider only if that has used over half of the check's 7 s")
@on("redis")
def test_health_check_blames_a_provider_that_hangs(account: Account) -> None:
    url = account.url.replace(":password", ":hang")
    # On a busy host, importing the driver would itself use half of the check's time.
    program = "import election.stores.redis.register, politics.__main__; politics.__main__.main()"
    command = [sys.executable, "-c", program, "status", "--check", "--store", url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert done.returncode == 2
    assert "credential_provider" in done.stdout
    assert "unreachable" not in done.stdout


@on("postgresql")
def test_job_is_completed_although_its_connections_user_was_revoked(account: Account) -> None:
    def sql(statement: str) -> None:
        account.server.sql(statement, account.user)

    old_user = f"{account.user}_old"
    with contextlib.closing(Queue(account.url)) as owner:
        owner.put("invoice")
        sql(f"CREATE ROLE {old_user} LOGIN")
        sql(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {old_user}")
        provider: Any = sys.modules[account.user]
        provider.user = old_user
        with contextlib.closing(Queue(account.url.replace(":password", ":user_and_password"))) as queue:
            job = queue.claim(DEADLINE)
            assert job
            with job:
                provider.user = account.user
                sql(f"REVOKE ALL ON ALL TABLES IN SCHEMA public FROM {old_user}")
            assert owner.status(job.id).state == "done"

            provider.user = old_user
            queue.close()
            sql(f"REVOKE ALL ON ALL TABLES IN SCHEMA public FROM {account.user}")
            with pytest.raises(StoreUnavailable, match="permission") as caught:
                queue.put("denied to both users")
            assert caught.value.permanent


GREENLET_PROGRAM = """
from gevent import monkey
monkey.patch_all()
import os, sys
from politics import Lock

with Lock("stock", store=sys.argv[1], ttl=8) as term:
    print(term.name)
    os.read(0, 1)  # blocks all greenlets, like a C driver
    print("valid:", term.valid)
"""


@pytest.mark.nightly
@on_each_server
def test_lease_survives_a_failed_provider_and_a_rotation_while_greenlets_are_blocked(
    account: Account, opened: Opened
) -> None:
    program = [sys.executable, "-u", "-c", GREENLET_PROGRAM, account.url]  # a warm process would have imported politics
    observer = opened(account.admin_url)
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            name = process.stdout.readline().strip()
            account.secret_file.unlink()
            wait_for_renewal(observer, name)
            account.rotate()
            account.cut_connections()
            wait_for_renewal(observer, name)
            assert process.communicate("x", DEADLINE)[0] == "valid: True\n"
        finally:
            process.kill()


@pytest.mark.nightly
@on("postgresql")
def test_isolated_run_logs_in_itself(account: Account, folder: Path) -> None:
    program = folder / "program.py"
    program.write_text(f"""
from politics import TokenWorker
from politics.jobs import Queue

def work():
    print("enqueued", Queue({account.url!r}).put("order"), flush=True)

if __name__ == "__main__":
    TokenWorker(store={account.url!r}, group="bill", lease_ttl=4, isolate_runs=True, announce=False).process(work)
""")
    with running(sys.executable, program) as worker:
        worker.line("enqueued 1")
        assert worker.stop() == 0


WORKER_PROGRAM = """
import logging, sys
from politics import TokenWorker
from politics.jobs import Queue

store, database, group = sys.argv[1:]
logging.basicConfig(level=logging.DEBUG)
TokenWorker(store=store, group=group, lease_ttl=9, sticky=True, iteration_length=3600).start(lambda: None)
queue = Queue(database, lease=9)
while job := queue.claim():
    with job:
        print(f"sent order {job.data}.")
"""
ROTATIONS = 5


@pytest.mark.nightly
@on_each_server
def test_workers_keep_their_lease_and_lose_no_job_while_the_password_rotates(
    account: Account, server_of: Callable[[str], Any], folder: Path, opened: Opened
) -> None:
    """The password changes and all connections are cut after each renewal, which is every three seconds."""
    database = account
    if account.kind == "redis":  # it has no job queue
        database = Account("postgresql", server_of("postgresql"), folder)
    group = account.user
    observer = opened(account.admin_url)
    with contextlib.ExitStack() as stack:
        slow_queue = stack.enter_context(contextlib.closing(Queue(database.url, "slow", lease=9)))
        slow_queue.put("report")
        orders = stack.enter_context(contextlib.closing(Queue(database.admin_url)))
        workers = [stack.enter_context(python(WORKER_PROGRAM, account.url, database.url, group)) for _ in range(3)]
        lock = stack.enter_context(Lock(f"{group} stock", store=opened(account.url), ttl=9))
        until(lambda: (record := look(observer, group)) and record.state is State.HELD)
        first = look(observer, group)
        slow_job = slow_queue.claim()
        assert first
        assert slow_job

        with slow_job:
            for rotation in range(ROTATIONS):
                orders.put_many(range(20 * rotation, 20 * rotation + 20))
                for each in {account, database}:
                    each.rotate()
                    each.cut_connections()
                wait_for_renewal(observer, group)
            assert slow_job.remaining() > 0

        def output() -> str:
            return "\n".join(line for worker in workers for line in worker.lines)

        until(lambda: all(f"sent order {number}." in output() for number in range(20 * ROTATIONS)))
        last = look(observer, group)
        assert last
        assert (last.holder, last.fence) == (first.holder, first.fence)
        assert lock.valid
        assert [worker.popen.poll() for worker in workers] == [None] * 3, output()
        status = politics("status", group, "--json", "--store", account.url)
        assert json.loads(status.out)[0]["leader"]["pid"] == first.pid
        assert SECRET_MARK not in output() + status.said
