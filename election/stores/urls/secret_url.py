"""Keeps a store's password out of the `repr` of our variables. Error trackers such as Sentry send them for each frame.

Every public function that takes a store URL first replaces it with `hide_password(store)`. Code that takes the URL
apart, or gives the password to a driver, runs inside a `DriverCall` (`election/runtime/driver_calls.py`).
"""

from typing import Any, cast

from election.register import is_register
from election.stores.urls.passwords import redacted
from election.stores.urls.plugin_urls import shown_url

STORE_SETTINGS = frozenset({"store", "servers"})


class SecretURL(str):
    """A URL whose `repr` has `***` for its secrets. It is otherwise an ordinary string, and so are its parts."""

    __slots__ = ()

    def __repr__(self) -> str:
        return repr(shown_url(str(self)))


def hide_password[T](store: T) -> T:
    """Return the value of a `store` or `servers` argument in a form whose `repr` has no password."""
    if isinstance(store, str):
        may_have_secret = "@" in store or "?" in store or "=" in store  # every lock gets here, so do not parse it
        return cast(T, SecretURL(store[:])) if may_have_secret else store  # the slice gives an enum member's value
    if store is None or is_register(store) or redacted(store) is store:
        return store
    shown = str(shown_url(store))
    # An object such as pydantic's URL is about to be refused, which takes only its class name and its `repr`.
    stand_in = type(type(store).__name__, (), {"__repr__": lambda _self: shown})
    return cast(T, stand_in())


def hide_passwords(options: Any) -> None:
    """Apply `hide_password` to a function's `**options`, in place."""
    for name in STORE_SETTINGS:
        if name in options:
            options[name] = hide_password(options[name])
