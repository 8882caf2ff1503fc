"""A refusal holds back only the logins that it concerns: not another user's, and not those at another address."""

import contextlib
import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from election import Register, StoreUnavailable
from election.stores.connections import credentials, failed_logins
from election.stores.connections.failed_logins import final_refusals
from election.stores.postgresql.register import PostgreSQLRegister
from politics.jobs import Queue
from tests.support.accounts import Account
from tests.support.commands import politics
from tests.support.registers import read_error
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, SOON, until

Opened = Callable[[str], Register]

HOST = "db.example.com"
FIRST_ADDRESS = "::1"
SECOND_ADDRESS = "127.0.0.1"
NO_MDNS = {"POLITICS_INTERFACES": "203.0.113.1"}
"""Keeps the commands from discovering the workers of other tests."""


@pytest.fixture(autouse=True)
def _(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make providers importable, and a backoff last for the whole test."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(failed_logins, "REFUSAL_PAUSES_SECONDS", (3600.0,))
    monkeypatch.setattr(credentials, "FALLBACK_WAIT_SECONDS", DEADLINE)  # a busy host is no slow provider


def on(*kinds: str) -> pytest.MarkDecorator:
    parameters = [pytest.param(kind, marks=pytest.mark.xdist_group(kind)) for kind in kinds]
    return pytest.mark.parametrize("account", parameters, indirect=True)


@pytest.fixture
def account(request: pytest.FixtureRequest, server_of: Callable[[str], Any], tmp_path: Path) -> Account:
    return Account(request.param, server_of(request.param), tmp_path)


def refused_users_url(account: Account) -> str:
    """Return a URL with the account's database and provider, but a user who has another password."""
    other = Account(account.kind, account.server, account.secret_file.parent)
    return account.url.replace(f"//{account.user}@", f"//{other.user}@")


@on("postgresql", "mysql", "redis")
def test_backoff_of_one_user_does_not_hold_back_another(account: Account, opened: Opened) -> None:
    register = opened(account.url)
    identity = register.identity()
    register.close()
    account.secret_file.unlink()  # the provider fails, so both users have only the last token
    read_error(opened(refused_users_url(account)))
    assert register.identity() == identity


@on("postgresql", "mysql")
def test_backoff_of_one_user_does_not_hold_back_the_queue_of_another(account: Account) -> None:
    with contextlib.closing(Queue(account.url)) as queue:
        queue.put("before")
        queue.close()
        account.secret_file.unlink()
        with pytest.raises(StoreUnavailable), contextlib.closing(Queue(refused_users_url(account))) as refused:
            refused.put("never")
        queue.put("after")
        assert queue.size() == 2


@on("postgresql", "mysql", "redis")
def test_final_refusal_of_one_user_does_not_hold_back_another(account: Account, opened: Opened) -> None:
    with final_refusals():
        assert read_error(opened(refused_users_url(account))).permanent
        assert opened(account.url).identity()


@pytest.fixture(scope="module")
def dual_stack_server() -> Iterator[PostgreSQLServer]:
    try:
        socket.create_server((FIRST_ADDRESS, 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("needs IPv6 on loopback")
    with PostgreSQLServer(f"listen_addresses={FIRST_ADDRESS},{SECOND_ADDRESS}") as server:
        yield server


@pytest.fixture
def dual_stack(dual_stack_server: PostgreSQLServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Account:
    """An account whose URL names `HOST`, which has two addresses. Only the second has a rule in `pg_hba.conf`."""
    resolve = socket.getaddrinfo

    def resolve_both(host: str, *arguments: Any, **options: Any) -> list[Any]:
        addresses = [FIRST_ADDRESS, SECOND_ADDRESS] if host == HOST else [host]
        return [info for address in addresses for info in resolve(address, *arguments, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve_both)
    (dual_stack_server.folder / "pg_hba.conf").write_text(f"host all postgres {SECOND_ADDRESS}/32 trust\n")
    account = Account("postgresql", dual_stack_server, tmp_path)
    account.url = account.url.replace(SECOND_ADDRESS, HOST)
    return account


def add_rule_for_first_address(account: Account, method: str) -> None:
    server = account.server
    with (server.folder / "pg_hba.conf").open("a") as rules:
        rules.write(f"host all all {FIRST_ADDRESS}/128 {method}\n")
    loaded_at = server.sql("SELECT pg_conf_load_time()")
    server.sql("SELECT pg_reload_conf()")
    until(lambda: server.sql("SELECT pg_conf_load_time()") != loaded_at)


def with_password(account: Account, password: str) -> str:
    return f"postgresql://{account.user}:{password}@{HOST}:{account.server.port}/{account.user}?timeout={SOON:g}"


@pytest.mark.xdist_group("dual stack")
@pytest.mark.parametrize("command", ["status", "doctor"])
@pytest.mark.parametrize("method", ["", "ident"], ids=["no entry", "ident"])
def test_command_tries_the_next_address_after_a_refusal(dual_stack: Account, command: str, method: str) -> None:
    if method:
        add_rule_for_first_address(dual_stack, method)
    dual_stack.server.sql(f"ALTER ROLE {dual_stack.user} PASSWORD 'right'")
    dual_stack.secret_file.write_text("right")
    for url in (with_password(dual_stack, "right"), dual_stack.url):
        result = politics(command, "--store", url, **NO_MDNS)
        assert result.status == 0, result.said


@pytest.mark.xdist_group("dual stack")
def test_last_token_reaches_the_next_address_while_the_provider_fails(dual_stack: Account, opened: Opened) -> None:
    register = opened(dual_stack.url)
    identity = register.identity()
    dual_stack.secret_file.unlink()
    for _ in range(3):
        register.close()
        assert register.identity() == identity


@pytest.fixture
def tried_addresses(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The address of each login that a PostgreSQL store attempts."""
    addresses = []
    log_in = PostgreSQLRegister._log_in

    def counted_log_in(register: PostgreSQLRegister, endpoint: dict[str, Any]) -> Any:
        addresses.append(endpoint["hostaddr"])
        return log_in(register, endpoint)

    monkeypatch.setattr(PostgreSQLRegister, "_log_in", counted_log_in)
    return addresses


@pytest.mark.xdist_group("dual stack")
def test_command_sends_a_wrong_password_to_only_one_address(dual_stack: Account, tried_addresses: list[str]) -> None:
    add_rule_for_first_address(dual_stack, "scram-sha-256")
    assert politics("status", "--store", with_password(dual_stack, "wrong"), **NO_MDNS).status == 1
    assert tried_addresses == [FIRST_ADDRESS]


@pytest.mark.xdist_group("dual stack")
def test_command_tries_each_refusing_address_once(dual_stack: Account, tried_addresses: list[str]) -> None:
    assert politics("status", "--store", with_password(dual_stack, "wrong"), **NO_MDNS).status == 1
    assert tried_addresses == [FIRST_ADDRESS, SECOND_ADDRESS]


@pytest.mark.xdist_group("dual stack")
def test_expired_token_backs_off_at_every_address(
    dual_stack: Account, opened: Opened, tried_addresses: list[str]
) -> None:
    add_rule_for_first_address(dual_stack, "scram-sha-256")
    register = opened(dual_stack.url)
    register.identity()
    register.close()
    dual_stack.change_password()
    dual_stack.secret_file.unlink()
    tried_addresses.clear()
    for _ in range(3):
        read_error(register)
    assert tried_addresses == [FIRST_ADDRESS]
