"""Limits the failed logins of a process, because a server may lock an account after a few.

There are two limits, and each applies to one server:

- `LoginGate` is for a provider's logins. Threads share one rejection, and a rejected token is resent with backoff.
- `final_refusals` is for one-shot commands, with or without a provider. They stop logging in after the first refusal.

Nothing in this module is public.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TypeVar

from election.clock import uptime
from election.errors import StoreUnavailable
from election.retries import REFUSAL_PAUSES_SECONDS

COMMAND_WAIT_SECONDS = 30.0
"""How long a one-shot command's threads wait for its first login, which includes the calls of a provider."""
POLL_SECONDS = 0.005

C = TypeVar("C")
L = TypeVar("L")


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
    """Decides whether a provider's login is sent to one server. Thread-safe.

    Each call of a provider yields a new login object, even for the same token. So a token that the provider has
    returned again is sent immediately, and only one that is left over from an earlier call has to wait.
    """

    def __init__(self) -> None:
        self._threads = _OneGoesFirst()
        self._rejection: _Rejection | None = None
        """The latest rejection, or None once a login has worked. Each is a new object, so `is` reveals a newer one."""

    def log_in(self, latest_login: Callable[[], L], connect: Callable[[L], C], wait_seconds: float) -> C:
        """Return `connect(latest_login())`. Threads that arrive meanwhile wait up to `wait_seconds` for the outcome.

        Raises:
            LoginRejected: `connect` has raised it, or was not called because the login has been rejected too recently.
        """
        login_on_arrival = latest_login()
        rejection_on_arrival = self._rejection
        with self._threads.attempt(wait_seconds):
            login = latest_login()
            last = self._rejection
            if last:
                # If the token that this thread came to send was rejected while it waited, share that rejection.
                rejected_while_waiting = last is not rejection_on_arrival
                if rejected_while_waiting and last.login == login_on_arrival:
                    raise LoginRejected(last.message, last.login)
                # Back off only for the very same object. If the provider has returned an equal token again, send it.
                if last.login is login and uptime() < last.retry_at:
                    raise LoginBackingOff(last.message, last.login)
            try:
                connection = connect(login)
            except LoginRejected as rejected:
                self._record_rejection(login, str(rejected))
                raise
            self._rejection = None
            return connection

    def _record_rejection(self, login: object, message: str) -> None:
        last = self._rejection
        count = 1
        if last and last.login is login:
            count = last.count + 1
        step = min(count, len(REFUSAL_PAUSES_SECONDS))
        self._rejection = _Rejection(login, message, count, retry_at=uptime() + REFUSAL_PAUSES_SECONDS[step - 1])


class _CommandLogins:
    """A one-shot command's connections to one server."""

    def __init__(self) -> None:
        self._threads = _OneGoesFirst()
        self._was_accepted = False
        self._refusal = ""
        """The permanent error of the first contact, which is raised again instead of connecting."""

    def connect(self, connect: Callable[[], C]) -> C:
        if self._was_accepted:  # a later refusal is an outage
            return connect()
        with self._threads.attempt(COMMAND_WAIT_SECONDS):
            if self._refusal:
                raise StoreUnavailable(self._refusal, permanent=True)
            try:
                connection = connect()
            except StoreUnavailable as error:
                if error.permanent:
                    self._refusal = str(error)
                raise
            self._was_accepted = True
            return connection


_command_logins: dict[str, _CommandLogins] | None = None
"""By server, or None outside of `final_refusals`."""


@contextlib.contextmanager
def final_refusals() -> Iterator[None]:
    """Within the block, no thread connects again to a server that has refused this process at first contact."""
    global _command_logins
    _command_logins = {}
    try:
        yield
    finally:
        _command_logins = None


def refusals_are_final() -> bool:
    """Return whether this process is within `final_refusals`."""
    return _command_logins is not None


def connect_unless_refused(server: str, connect: Callable[[], C]) -> C:
    """Return `connect()`. Within `final_refusals`, raise the server's earlier refusal instead, if there was one."""
    by_server = _command_logins
    if by_server is None:
        return connect()
    return by_server.setdefault(server, _CommandLogins()).connect(connect)
