"""Limits the failed logins of a process, because a server may lock an account after a few.

There are two limits, and each applies to one user of one server:

- `LoginGate` is for a provider's logins. Threads share one rejection, and a rejected token is resent with backoff.
- `final_refusals` is for one-shot commands, with or without a provider. They stop logging in after the first refusal.

A server's host name may have several addresses, which the PostgreSQL store tries in turn. They lead to one account, so
under either limit a rejected password holds back all of them. Any other refusal, as by `pg_hba.conf`, holds back only
its own address. Neither limit applies to a worker or lock with a fixed password, which tries every address.

Nothing in this module is public.
"""

import contextlib
import re
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from election.clock import uptime
from election.errors import StoreUnavailable
from election.retries import REFUSAL_PAUSES_SECONDS

COMMAND_WAIT_SECONDS = 30.0
"""How long a one-shot command's threads wait for its first login, which includes the calls of a provider."""
POLL_SECONDS = 0.005
EVERY_ADDRESS = ""
"""In place of an IP address: all the addresses of a server's host name."""

RDS_PROXY_WRONG_PASSWORD = "password that was provided for the role"
"""Part of RDS Proxy's response to a wrong password on PostgreSQL."""
PASSWORD_WAS_QUOTED = "The server has rejected the login. Its response is not shown, because it quotes the password"
"""Replaces such a response."""
REJECTION = re.compile(
    f"authentication failed|access denied for|invalid password|access token|{RDS_PROXY_WRONG_PASSWORD}", re.I
)
"""Drivers report a rejected login only as text. If this misses one, a provider's new login is not tried until the next
connection."""
_FAILED_WITHOUT_PASSWORD = re.compile(r'\b(?:Ident|Peer|certificate|GSSAPI|SSPI|"?trust"?) authentication failed', re.I)
"""PostgreSQL's methods that check no password. `pg_hba.conf` may select another method for the next address."""


def _scope_of(refusal: str, address: str) -> str:
    """Return what a refusal at `address` holds back: that address, or `EVERY_ADDRESS` if it rejects the password."""
    # libpq tries with and without TLS, so one message may contain two refusals.
    rest = _FAILED_WITHOUT_PASSWORD.sub("", refusal)
    if REJECTION.search(rest) or PASSWORD_WAS_QUOTED in rest:
        return EVERY_ADDRESS
    return address


@dataclass
class _Attempt:
    deadline: float
    has_ended: bool = False

    def is_worth_waiting_for(self) -> bool:
        return not self.has_ended and uptime() < self.deadline


class _OneGoesFirst:
    """Of the threads that connect together, lets one go first, so that the others can see its outcome."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._first: _Attempt | None = None
        """The attempt that went first. Once it has ended or is overdue, the next thread to arrive takes its place."""

    @contextlib.contextmanager
    def attempt(self, seconds: float) -> Iterator[None]:
        """Enter once the attempt that is in progress has ended, or is `seconds` old."""
        own = _Attempt(deadline=uptime() + seconds)
        with self._lock:
            if self._first is None or not self._first.is_worth_waiting_for():
                self._first = own
            first = self._first
        try:
            while first is not own and first.is_worth_waiting_for():
                time.sleep(POLL_SECONDS)  # gevent's events cannot be shared with the backup renewer's real thread
            yield
        finally:
            own.has_ended = True


class LoginRejected(Exception):
    """The server has rejected `login`. The message is safe to show."""

    def __init__(self, message: str, login: object) -> None:
        super().__init__(message)
        self.login = login


class LoginBackingOff(LoginRejected):
    """`login` was not sent, because of an earlier rejection. The server may accept it by now."""


@dataclass(frozen=True)
class _Rejection:
    login: object
    message: str
    count: int
    """How often in a row this very login object was rejected."""
    retry_at: float


class LoginGate:
    """Decides whether a provider's login is sent to one server, for one user. Thread-safe.

    Each call of a provider yields a new login object, even for the same token. So a token that the provider has
    returned again is sent immediately, and only one that is left over from an earlier call has to wait.
    """

    def __init__(self) -> None:
        self._threads = _OneGoesFirst()
        self._rejections: dict[str, _Rejection] = {}
        """The latest rejection by `_scope_of`, until a login works. Each is a new object, so `is` reveals a change."""

    def log_in[C, L](
        self, latest_login: Callable[[], L], connect: Callable[[L], C], wait_seconds: float, address: str
    ) -> C:
        """Return `connect(latest_login())`. Threads that arrive meanwhile wait up to `wait_seconds` for the outcome.

        `address` is the IP address that `connect` uses, or `EVERY_ADDRESS`.

        Raises:
            LoginRejected: `connect` has raised it, or was not called because the login has been rejected too recently.
        """
        login_on_arrival = latest_login()
        rejections_on_arrival = self._rejections.copy()
        scopes = (EVERY_ADDRESS, address)
        with self._threads.attempt(wait_seconds):
            login = latest_login()
            for scope in scopes:
                last = self._rejections.get(scope)
                if not last:
                    continue
                # If the token that this thread came to send was rejected while it waited, share that rejection.
                rejected_while_waiting = last is not rejections_on_arrival.get(scope)
                if rejected_while_waiting and last.login == login_on_arrival:
                    raise LoginRejected(last.message, last.login)
                # Back off only for the very same object. If the provider has returned an equal token again, send it.
                if last.login is login and uptime() < last.retry_at:
                    raise LoginBackingOff(last.message, last.login)
            try:
                connection = connect(login)
            except LoginRejected as rejected:
                self._record_rejection(login, str(rejected), address)
                raise
            for scope in scopes:
                self._rejections.pop(scope, None)
            return connection

    def _record_rejection(self, login: object, message: str, address: str) -> None:
        scope = _scope_of(message, address)
        last = self._rejections.get(scope)
        count = 1
        if last and last.login is login:
            count = last.count + 1
        step = min(count, len(REFUSAL_PAUSES_SECONDS))
        retry_at = uptime() + REFUSAL_PAUSES_SECONDS[step - 1]
        self._rejections[scope] = _Rejection(login, message, count, retry_at)


class _CommandLogins:
    """A one-shot command's connections to one server, as one user."""

    def __init__(self) -> None:
        self._threads = _OneGoesFirst()
        self._was_accepted = False
        self._refusals: dict[str, str] = {}
        """The permanent error of the first contact, by `_scope_of`. It is raised again instead of connecting."""

    def connect[C](self, connect: Callable[[], C], address: str) -> C:
        if self._was_accepted:  # a later refusal is an outage
            return connect()
        with self._threads.attempt(COMMAND_WAIT_SECONDS):
            refusal = self._refusals.get(address) or self._refusals.get(EVERY_ADDRESS)
            if refusal:
                raise StoreUnavailable(refusal, permanent=True)
            try:
                connection = connect()
            except StoreUnavailable as error:
                if error.permanent:
                    scope = _scope_of(str(error), address)
                    self._refusals[scope] = str(error)
                raise
            self._was_accepted = True
            return connection


_command_logins: dict[tuple[str, str], _CommandLogins] | None = None
"""By server and user, or None outside of `final_refusals`."""


@contextlib.contextmanager
def final_refusals() -> Iterator[None]:
    """Within the block, no thread repeats a login that was refused at first contact."""
    global _command_logins
    _command_logins = {}
    try:
        yield
    finally:
        _command_logins = None


def refusals_are_final() -> bool:
    """Return whether this process is within `final_refusals`."""
    return _command_logins is not None


def connect_unless_refused[C](server: str, connect: Callable[[], C], *, user: str, address: str = EVERY_ADDRESS) -> C:
    """Return `connect()`. Within `final_refusals`, raise an earlier refusal instead, if one concerns this login.

    Args:
        server: The host name, port and database.
        connect: Logs in.
        user: The URL's user.
        address: The IP address that `connect` uses, if the caller tries each of the host's addresses.
    """
    by_account = _command_logins
    if by_account is None:
        return connect()
    return by_account.setdefault((server, user), _CommandLogins()).connect(connect, address)
