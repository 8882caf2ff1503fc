"""Asks Redis Sentinels for the master's address. A wrong address only delays an election: see `server_state.py`.

redis-py's `Sentinel` sticks to the first Sentinel that responds, which may be cut off with a deposed master.
"""

import functools
from collections.abc import Sequence
from typing import Any

from redis import exceptions

from election.errors import StoreUnavailable
from election.runtime.randomness import own_random
from election.stores.connections.failed_logins import connect_unless_refused
from election.stores.redis.connection import (
    DEFAULT_USER,
    ERRORS,
    format_address,
    new_connection,
    translate_error,
    unavailable,
)

Address = tuple[str, int]


class Sentinels:
    """The Sentinels that monitor the master called `name`, and the credentials for them."""

    def __init__(self, addresses: Sequence[Address], name: str, username: str | None, password: str | None) -> None:
        self._addresses = addresses
        self._name = name
        self._user = username or DEFAULT_USER
        self._overrides = {"username": username, "password": password, "db": 0}
        self._master: Address | None = None

    def describe_master(self) -> str:
        """Return the master's last known address and its name, for messages."""
        if self._master:
            return f"{format_address(*self._master)} (master {self._name!r})"
        return repr(self._name)

    def find_master(self, settings: dict[str, Any]) -> Address:
        """Return the master's address, or the last known one if no Sentinel supplies it.

        Args:
            settings: The master's connection arguments. Its timeouts and TLS options apply to the Sentinels too.

        Raises:
            StoreUnavailable: No Sentinel has ever supplied it. The error is permanent only if each Sentinel's is.
        """
        errors: dict[Address, StoreUnavailable] = {}
        # The order is random, so that a Sentinel with stale information is not asked first every time.
        for sentinel in own_random.sample(self._addresses, len(self._addresses)):
            ask = functools.partial(self._ask, sentinel, settings)
            server = f"{format_address(*sentinel)}/{self._name}"
            try:
                self._master = master = connect_unless_refused(server, ask, user=self._user)
            except StoreUnavailable as exc:
                errors[sentinel] = exc
            else:
                return master
        if self._master:
            return self._master
        reasons = "; ".join(str(errors[sentinel]) for sentinel in sorted(errors))
        permanent = all(error.permanent for error in errors.values())
        raise StoreUnavailable(f"No Sentinel supplied the master {self._name!r}: {reasons}", permanent=permanent)

    def _ask(self, sentinel: Address, settings: dict[str, Any]) -> Address:
        """Return the master's address according to one Sentinel. Raises StoreUnavailable."""
        where = format_address(*sentinel)
        connection = new_connection(settings | self._overrides | {"host": sentinel[0], "port": sentinel[1]})
        try:
            connection.send_command(b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", self._name)
            match connection.read_response():
                case [bytes(host), bytes(port)]:
                    return host.decode(), int(port)
        except exceptions.AuthenticationError as exc:
            hint = "set the Sentinels' own credentials with sentinel_password= and sentinel_username="
            if " " in str(self._overrides["password"]):
                hint = "a + in sentinel_password= is read as a space. Write it as %2B"
            raise unavailable(where, f"{exc} ({hint})", permanent=True) from exc
        except ERRORS as exc:
            raise translate_error(where, exc, settings, responded=self._master is not None) from exc
        finally:
            connection.disconnect()
        raise unavailable(where, "it monitors no master of that name. Check `SENTINEL MASTERS`", permanent=True)
