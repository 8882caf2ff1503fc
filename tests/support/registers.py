"""Open, read and update the registers of real stores, which may be slow or briefly unavailable."""

import contextlib
import json
import uuid
from collections.abc import Callable, Iterator

import pytest

from election import Register, StoreUnavailable, open_register
from election.register import Cell, Hints
from tests.support.waiting import SOON, until

TIMES = 10
"""How often each client of a race calls `increment`."""


def with_timeout(timeout: float, url: str) -> str:
    return f"{url}{'&' if '?' in url else '?'}timeout={timeout:g}"


@contextlib.contextmanager
def client(url: str) -> Iterator[Register]:
    """Open a register and close it afterwards. The default timeout is generous, for loaded hosts."""
    with contextlib.closing(open_register(url if "timeout=" in url else with_timeout(SOON, url))) as register:
        yield register


def read_error(register: Register) -> StoreUnavailable:
    """Return the error that a read raises."""
    with pytest.raises(StoreUnavailable) as caught:
        register.read("x")
    return caught.value


def permanent_error(url: str) -> str:
    """Assert that a read fails permanently, and return the message."""
    with client(url) as register:
        error = read_error(register)
    assert error.permanent, error
    return str(error)


def try_read(register: Register, name: str = "a") -> Cell | None:
    """Return the cell, or None if it is missing or the store is unavailable."""
    with contextlib.suppress(StoreUnavailable):
        return register.read(name)
    return None


def wait_for_cell(register: Register, name: str = "a") -> Cell:
    """Return the cell once the store responds with it."""
    return until(lambda: try_read(register, name), "a response")


def retry_until_available[T](call: Callable[[], T]) -> T:
    """Retry `call` until the store responds, and return the result."""
    found: list[T] = []

    def ask() -> bool:
        with contextlib.suppress(StoreUnavailable):
            found.append(call())
        return bool(found)

    until(ask, "a response")
    return found[0]


def read_data(register: Register, name: str) -> bytes | None:
    """Return the cell's data once the store responds."""
    cell = retry_until_available(lambda: register.read(name))
    return cell.data if cell else None


def increment(register: Register, name: str, times: int) -> None:
    """Increment a private counter up to `times`, in a cell that other clients update too.

    A swap may time out on a loaded host. Only this client changes its counter, so the next read reveals the outcome.
    """
    me, confirmed = uuid.uuid4().hex, 0
    while confirmed < times:
        with contextlib.suppress(StoreUnavailable):
            cell = register.read(name)
            counts = json.loads(cell.data) if cell else {}
            found = counts.get(me, 0)
            assert found >= confirmed, "an update was lost"
            confirmed = found
            if found < times:
                data = json.dumps(counts | {me: found + 1}).encode()
                if register.swap(name, data, cell.version if cell else None) is not None:
                    confirmed = found + 1


def total(cell: Cell | None) -> int:
    assert cell is not None
    return sum(json.loads(cell.data).values())


class HintCounter:
    """Counts the notifications for one cell."""

    def __init__(self, register: Register, name: str) -> None:
        self.count = 0
        hints = register.watch(name, self.on_hint)
        assert hints
        self.hints: Hints = hints

    def on_hint(self) -> None:
        self.count += 1

    def expect_hint(self, change: Callable[[], object]) -> None:
        """Run `change` and wait for a notification."""
        until(lambda: self.hints.live)
        before = self.count
        change()
        until(lambda: self.count > before)


def with_prefix(url, prefix):
    return f"{url}{'&' if '?' in url else '?'}prefix={prefix}"


class TwoServers(Register):
    """Keeps the leases that `is_on_second` selects on another server."""

    def __init__(self, store, is_on_second):
        self._servers = [store.link(), store.link()]
        self._is_on_second = is_on_second

    def shard(self, name):
        return self._servers[self._is_on_second(name)]

    def read(self, name):
        return self.shard(name).read(name)

    def swap(self, name, data, expected):
        return self.shard(name).swap(name, data, expected)
