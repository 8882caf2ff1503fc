"""`credential_provider=`, with a stub provider and a stub server. The contract tests use real servers."""

import functools
import secrets
import sys
import threading
import traceback
import types
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from redis.credentials import CredentialProvider, UsernamePasswordCredentialProvider

from election import open_register
from election.errors import BadStoreURL, StoreUnavailable
from election.stores.connections import credentials, failed_logins
from election.stores.connections.credentials import LoginSource, ProvidedLogin
from tests.support.waiting import DEADLINE

FIRST_TOKEN = "first-token-0123456789-0123456789"
SECOND_TOKEN = "second-token-0123456789-0123456789"


class Stub(types.ModuleType):
    """The provider's module, the server and the clock."""

    def __init__(self) -> None:
        super().__init__(f"stub_{secrets.token_hex(4)}")
        self.issued: Any = FIRST_TOKEN
        self.accepted = FIRST_TOKEN
        self.refusal = "password authentication failed"
        self.calls = 0
        self.failed_logins = 0
        self.now = 0.0
        self.call_seconds = 0.0
        self.responds = threading.Event()
        self.responds.set()

    def token(self) -> object:
        self.calls += 1
        self.now += self.call_seconds
        self.responds.wait()
        if isinstance(self.issued, Exception):
            raise self.issued
        return self.issued

    def open(self, login: ProvidedLogin) -> ProvidedLogin:
        if login.password != self.accepted:
            self.failed_logins += 1
            raise OSError(self.refusal)
        return login

    def source(self, name: str = ":token") -> LoginSource:
        return LoginSource(self.__name__ + name)

    def rotate(self) -> None:
        self.issued = SECOND_TOKEN
        self.accepted = SECOND_TOKEN


@pytest.fixture
def stub(monkeypatch: pytest.MonkeyPatch) -> Iterator[Stub]:
    module = Stub()
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.setattr(credentials, "uptime", lambda: module.now)
    monkeypatch.setattr(failed_logins, "uptime", lambda: module.now)
    monkeypatch.setattr(credentials, "FALLBACK_WAIT_SECONDS", DEADLINE)  # a busy host is no slow provider
    yield module
    module.responds.set()


@pytest.fixture
def source(stub: Stub) -> LoginSource:
    """A source that has just logged in."""
    source = stub.source()
    source.connect(stub.open)
    return source


def failure(source: LoginSource, stub: Stub) -> StoreUnavailable:
    with pytest.raises(StoreUnavailable) as caught:
        source.connect(stub.open)
    assert FIRST_TOKEN[:12] not in "".join(traceback.format_exception(caught.value))
    assert caught.value.__context__ is None
    return caught.value


def test_rotation_costs_no_failed_login(source: LoginSource, stub: Stub) -> None:
    stub.rotate()
    stub.now += 2
    assert source.connect(stub.open).password == SECOND_TOKEN
    assert stub.failed_logins == 0


def test_burst_of_connections_shares_one_call(source: LoginSource, stub: Stub) -> None:
    source.connect(stub.open)
    assert stub.calls == 1


def test_rejected_login_is_replaced_at_once(source: LoginSource, stub: Stub) -> None:
    stub.rotate()
    assert source.connect(stub.open).password == SECOND_TOKEN
    assert stub.failed_logins == 1


@pytest.mark.parametrize(("issued", "tries"), [(FIRST_TOKEN, 1), (SECOND_TOKEN, 2)])
def test_only_a_new_login_gets_another_try(source: LoginSource, stub: Stub, issued: str, tries: int) -> None:
    stub.issued = issued
    stub.accepted = "another"
    failure(source, stub)
    assert stub.failed_logins == tries


def test_last_login_is_used_while_the_provider_hangs(
    source: LoginSource, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials, "FALLBACK_WAIT_SECONDS", 0.01)
    stub.responds.clear()
    stub.now += 2
    for each in (source, stub.source()):
        assert each.connect(stub.open).password == FIRST_TOKEN


def test_hung_call_is_abandoned_after_a_minute(stub: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    hanging = threading.Event()

    def hang_once() -> str:
        if not hanging.is_set():
            hanging.set()
            stub.responds.wait()
        return FIRST_TOKEN

    stub.responds.clear()
    monkeypatch.setattr(stub, "token", hang_once)
    source = stub.source()
    monkeypatch.setattr(credentials, "MAX_WAIT_SECONDS", 0.01)
    assert not failure(source, stub).permanent
    assert hanging.wait(DEADLINE)
    monkeypatch.setattr(credentials, "MAX_WAIT_SECONDS", 30.0)
    stub.now += 59
    assert "timeout" in str(failure(source, stub))
    stub.now += 2
    assert source.connect(stub.open).password == FIRST_TOKEN


def test_last_login_is_used_with_one_warning_while_the_provider_raises(
    source: LoginSource, stub: Stub, caplog: pytest.LogCaptureFixture
) -> None:
    stub.issued = KeyError(FIRST_TOKEN)
    for _ in range(2):
        stub.now += 2
        assert source.connect(stub.open).password == FIRST_TOKEN
    (warning,) = [message for message in caplog.messages if source.name in message]
    assert "KeyError" in warning
    assert FIRST_TOKEN not in caplog.text


def test_rejected_token_is_resent_with_backoff_until_it_works(source: LoginSource, stub: Stub) -> None:
    stub.issued = ConnectionError()
    stub.accepted = "another"
    sent_at = []
    for second in range(200):
        stub.now = second
        before = stub.failed_logins
        assert not failure(source, stub).permanent
        if stub.failed_logins > before:
            sent_at.append(second)
    assert sent_at == [0, 1, 3, 7, 15, 30, 60, 120, 180]
    stub.accepted = FIRST_TOKEN
    stub.now = 240
    for _ in range(2):
        assert source.connect(stub.open).password == FIRST_TOKEN


def test_rejected_token_is_resent_at_once_if_the_provider_returns_it_again(source: LoginSource, stub: Stub) -> None:
    stub.accepted = "another"
    failure(source, stub)
    stub.accepted = FIRST_TOKEN
    assert source.connect(stub.open).password == FIRST_TOKEN


def test_token_that_is_backing_off_is_sent_once_the_provider_confirms_it(source: LoginSource, stub: Stub) -> None:
    stub.issued = ConnectionError()
    stub.accepted = "another"
    failure(source, stub)
    stub.issued = FIRST_TOKEN
    stub.accepted = FIRST_TOKEN
    assert source.connect(stub.open).password == FIRST_TOKEN
    assert stub.failed_logins == 1


def test_token_that_one_server_rejects_is_still_sent_to_another(source: LoginSource, stub: Stub) -> None:
    stub.issued = ConnectionError()
    stub.accepted = "another"
    failure(source, stub)
    assert source.connect(lambda login: login.password, "db2.example.com") == FIRST_TOKEN


def test_token_that_is_rejected_for_one_user_is_still_sent_for_another(source: LoginSource, stub: Stub) -> None:
    stub.issued = ConnectionError()
    stub.accepted = "another"
    failure(source, stub)
    assert source.connect(lambda login: login.password, user="reports") == FIRST_TOKEN
    failure(source, stub)
    assert stub.failed_logins == 1  # the other user's login has not ended the backoff


def test_providers_own_user_has_one_backoff_whichever_user_the_urls_name(stub: Stub) -> None:
    stub.issued = ("shop", FIRST_TOKEN)
    source = stub.source()
    source.connect(stub.open)
    stub.issued = ConnectionError()
    stub.accepted = "another"
    for user in ("", "shop"):
        with pytest.raises(StoreUnavailable):
            source.connect(stub.open, user=user)
    assert stub.failed_logins == 1


def test_rds_proxy_throttling_is_no_rejection(stub: Stub) -> None:
    stub.accepted = "another"
    stub.refusal = "The IAM authentication failed because of too many competing requests."
    with pytest.raises(OSError, match="competing"):
        stub.source().connect(stub.open)


def test_token_that_rds_proxy_calls_wrong_is_replaced(source: LoginSource, stub: Stub) -> None:
    stub.refusal = "The password that was provided for the role shop is wrong."
    stub.rotate()
    assert source.connect(stub.open).password == SECOND_TOKEN


def token_of(user: str) -> str:
    return FIRST_TOKEN


class ProviderForUser(CredentialProvider):
    def __init__(self, *, user: str, cluster: str) -> None:
        self.user = user


def with_arguments(function: Callable[..., str], *arguments: str) -> Callable[[], str]:
    """Decorate `function`, keeping its signature."""
    return functools.wraps(function)(lambda: function(*arguments))


@pytest.mark.parametrize("provider", [token_of, ProviderForUser, with_arguments(token_of)])
def test_provider_that_needs_arguments_is_a_refusal(stub: Stub, provider: object) -> None:
    vars(stub)["provider"] = provider
    error = failure(stub.source(":provider"), stub)
    assert error.permanent
    assert "arguments" in str(error)


def test_decorator_may_supply_the_arguments(stub: Stub) -> None:
    vars(stub)["provider"] = with_arguments(token_of, "shop")
    assert stub.source(":provider").connect(stub.open).password == FIRST_TOKEN


def test_missing_argument_inside_the_provider_is_an_outage(stub: Stub) -> None:
    vars(stub)["provider"] = lambda: with_arguments(token_of)()
    assert not failure(stub.source(":provider"), stub).permanent


def test_provider_that_raises_at_first_contact_is_an_outage(stub: Stub) -> None:
    stub.issued = KeyError(FIRST_TOKEN)
    error = failure(stub.source(), stub)
    assert "KeyError" in str(error)
    assert not error.permanent


@pytest.mark.parametrize("result", [None, "", FIRST_TOKEN.encode(), (FIRST_TOKEN, 3600), {"token": FIRST_TOKEN}])
def test_invalid_result_is_a_refusal(stub: Stub, result: object) -> None:
    stub.issued = result
    assert failure(stub.source(), stub).permanent


@pytest.mark.parametrize(("name", "keyword"), [("x:token", "PYTHONPATH"), (":typo", "Define"), (":issued", "function")])
def test_missing_provider_is_a_refusal(stub: Stub, name: str, keyword: str) -> None:
    error = failure(stub.source(name), stub)
    assert error.permanent
    assert keyword in str(error)


@pytest.mark.parametrize("ending", ["\n", ""])
def test_rejection_points_out_the_newline_of_a_secret_file(stub: Stub, ending: str) -> None:
    stub.issued = SECOND_TOKEN + ending
    assert ("newline" in str(failure(stub.source(), stub))) == bool(ending)


def test_echoed_token_is_not_shown(stub: Stub) -> None:
    stub.accepted = "another"
    stub.refusal = f"unknown command AUTH {FIRST_TOKEN[:-3]}"
    assert failure(stub.source(), stub).permanent


def test_outage_is_no_rejection_although_an_aws_token_starts_with_the_address(stub: Stub) -> None:
    address = "shop.eu-central-1.db.example.com:5432"
    stub.issued = f"{address}/?Action=connect&DBUser=shop&X-Amz-Signature=0123456789"
    stub.refusal = f"{address}/shop: connection refused"
    with pytest.raises(OSError, match="connection refused"):
        stub.source().connect(stub.open)


def test_redis_py_class_in_celerys_spelling_is_instantiated_once(stub: Stub) -> None:
    instances = []

    class Provider(CredentialProvider):
        def __init__(self) -> None:
            instances.append(self)

        def get_credentials(self) -> tuple[str]:
            return (FIRST_TOKEN,)

    vars(stub)["Provider"] = Provider
    source = stub.source(".Provider")
    for _ in range(2):
        stub.now += 2
        assert source.connect(stub.open).settings() == {"password": FIRST_TOKEN}
    assert len(instances) == 1


def test_redis_py_instance_supplies_the_user(stub: Stub) -> None:
    vars(stub)["instance"] = UsernamePasswordCredentialProvider("shop", FIRST_TOKEN)
    assert stub.source(":instance").connect(stub.open) == ProvidedLogin("shop", FIRST_TOKEN)


def test_slowest_call_is_measured(stub: Stub) -> None:
    source = stub.source()
    for seconds in (2.0, 0.0):
        stub.call_seconds = seconds
        stub.now += 2
        assert source.measure() == 2.0


@pytest.mark.parametrize("name", ["os:getcwd", "os.getcwd", "app:os.getcwd", "app", "../app.py:login", ".app:login"])
def test_only_a_name_in_an_application_module_is_accepted(name: str) -> None:
    with pytest.raises(BadStoreURL, match=r"module"):
        open_register(f"redis://localhost?credential_provider={name}")


@pytest.mark.parametrize(
    "url", ["memcached://localhost", "etcd://localhost", "zookeeper://localhost", "sqlite:///{}/leases.db", "memory://"]
)
def test_other_stores_reject_the_option_by_name(url: str, tmp_path: Path) -> None:
    with pytest.raises(BadStoreURL, match="option credential_provider"):
        open_register(f"{url.format(tmp_path)}?credential_provider=app:login")
