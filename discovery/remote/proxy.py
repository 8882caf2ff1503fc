"""`Proxy`: the local stand-in for an object in another process."""

import copy
from collections.abc import Collection, Mapping, Sequence
from datetime import date, time, timedelta
from enum import Enum
from numbers import Number
from typing import Any, Protocol, TypeVar
from uuid import UUID

from discovery.errors import BadTime, NoSuchMethod
from discovery.remote.address import Address
from election.durations import Duration, total_seconds

__all__ = ["TRUTH", "Caller", "Proxy", "RemoteMethod", "address_of", "within"]

_DATA = (Number, Collection, date, time, timedelta, Enum, UUID)
"""What no method is equal to, but an attribute may be."""

TRUTH = "__bool__"
"""The method that says whether a method is there, or an attribute true. It is given the name."""


class Caller(Protocol):
    """The part of a client that a proxy needs."""

    def call(
        self,
        address: Address,
        method: str,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        *,
        within: float | None = None,
    ) -> Any:
        """Call a method as `Client.call` does."""
        ...


class Proxy:
    """Calls the public methods of an object in another process, as if it were here. You can use it from any thread.
    One that `connect` has made can be given to a process of `multiprocessing`.

    Two proxies are equal if they stand for the same object. The idea is DRb's.
    """

    __slots__ = ("_address", "_client", "_within")

    def __init__(self, client: Caller, address: Address) -> None:
        self._client, self._address = client, address
        self._within: float | None = None

    def __getattr__(self, name: str) -> "RemoteMethod":
        if name.startswith("_"):
            raise AttributeError(f"only public methods can be called from afar, not {name!r}")
        return RemoteMethod(self, name)

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_"):
            raise AttributeError(
                f"{name} of a remote object cannot be set from afar: give its class a method that does it"
            )
        super().__setattr__(name, value)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._call("__call__", args, kwargs)

    def _call(self, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        return self._client.call(self._address, method, args, kwargs, within=self._within)

    def __repr__(self) -> str:
        return f"<Proxy {self._address}>"

    def __eq__(self, other: object) -> bool:
        return self._address == other._address if isinstance(other, Proxy) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._address)

    def __deepcopy__(self, memo: object) -> "Proxy":
        return self  # as of a function: `dataclasses.asdict` copies what it finds


class RemoteMethod:
    """A method of an object in another process. It runs there when you call this.

    To Python, `user.admin` looks the same as the method in `user.rename("ann")`, and a debugger or `hasattr` must not
    use the network. So an attribute is read by a call, too: `user.admin()`. Its class must allow that, see `readable`.
    """

    __slots__ = ("__weakref__", "_name", "_proxy")

    def __init__(self, proxy: Proxy, name: str) -> None:
        self._proxy, self._name = proxy, name

    @property
    def __name__(self) -> str:
        return self._name

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._proxy._call(self._name, args, kwargs)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        raise AttributeError(f"{self._name} of a remote object is read by a call: write {self._name}().{name}")

    def __bool__(self) -> bool:
        """Ask the other process: True for a method, and for an attribute whether its value is true.

        Raises:
            NoSuchMethod: there is no such method, and no such attribute that may be read.
        """
        try:
            return bool(self._proxy._call(TRUTH, [self._name], {}))
        except NoSuchMethod as exc:
            if repr(TRUTH) in str(exc):
                return True  # a process of an earlier version cannot say, and programs test whether there is a callback
            raise

    def __eq__(self, other: object) -> bool:
        if isinstance(other, _DATA):
            raise TypeError(f"{self._name} of a remote object is compared with {other!r:.40}: write {self._name}()")
        return isinstance(other, RemoteMethod) and (self._proxy, self._name) == (other._proxy, other._name)

    def __hash__(self) -> int:
        return hash((self._proxy, self._name))

    def __repr__(self) -> str:
        return f"<{self._name}() of {self._proxy!r}>"


def address_of(proxy: Proxy) -> Address:
    """Return the address of the object that a proxy stands for."""
    return proxy._address


P = TypeVar("P", bound=Proxy)


def within(proxy: P, seconds: Duration) -> P:
    """Return a proxy for the same object whose calls raise `CallTimeout` if they take longer than `seconds`.

    Such a call may or may not have been executed.

    Raises:
        BadTime: `seconds` is not more than 0.
    """
    limited = copy.copy(proxy)
    limited._within = validate_timeout(seconds)
    return limited


def validate_timeout(seconds: Duration) -> float:
    """Return the seconds that a call may take. Raise `BadTime` if they are not more than 0."""
    seconds = total_seconds(seconds)
    if not seconds > 0:
        raise BadTime(f"a call takes more than 0 seconds, so it cannot be done within {seconds!r}")
    return seconds
