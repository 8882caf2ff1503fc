"""Which store is used: the one that the program names, or `$POLITICS_STORE`, or a file of this user."""

import functools
import logging
import os
import re
import shlex
from collections.abc import Sequence

from election.errors import BadStoreURL
from election.register import Register
from election.runtime.overrides import current_fake_machine
from election.stores import open_register, redacted

log = logging.getLogger("election")


def default_store() -> str:
    """Return the URL of the store if the program names none: `$POLITICS_STORE`, or else a file of this user.

    Raises:
        BadStoreURL: this user has no home directory.
    """
    if url := os.environ.get("POLITICS_STORE"):
        return url
    import platformdirs  # here, because most programs name their store

    try:
        return f"sqlite:///{platformdirs.user_state_path('politics') / 'politics.db'}"
    except RuntimeError as exc:  # neither $HOME nor an entry for this user
        raise BadStoreURL(
            "no store is named, and there is no home directory for a file: name one with servers=, store= or "
            "$POLITICS_STORE (on the command line --servers or --store)"
        ) from exc


def explain_default_store() -> str:
    """Return why the default store is used. A variable that was to name one may have been empty itself."""
    return "$POLITICS_STORE is empty" if "POLITICS_STORE" in os.environ else "no store is named"


def choose_store(store: str | Register | None = None, servers: Sequence[str] | None = None) -> str | Register:
    """Return the store to use, as a URL or a `Register`: `store`, or that of the `servers`, or the default.

    Args:
        store: a URL or a `Register`.
        servers: memcached servers, each `host:port`, or one text with all of them, as people write it.

    Raises:
        BadStoreURL: both are given, or one of them is invalid.
    """
    if servers is not None and ("@" in repr(servers) or redacted(servers) != servers):
        raise BadStoreURL("servers are host:port; a password goes into a store's URL, memcached://user:password@host")
    if store is not None and servers is not None:
        raise BadStoreURL(f"name one store, not both {redacted(store)!r} and the servers {servers!r}")
    if servers is not None:
        listed = [servers] if isinstance(servers, str) else servers
        if not listed or not all(isinstance(server, str) and server.strip() for server in listed):
            empty = " (is a variable empty?)" if "" in servers else ""
            raise BadStoreURL(f"servers must be a list such as ['10.0.0.5:11211'], not {servers!r}{empty}")
        if listed is servers and (several := next((each for each in listed if re.search(r"\w[;\s]+[\w\[]", each)), "")):
            # Released versions took this for the name of one host. A comma has always separated two.
            raise BadStoreURL(f"{several!r} is no host:port: write each server of the list as a text of its own")
        store = "memcached://" + ",".join(listed)
    if store is not None and not isinstance(store, str) and not hasattr(store, "swap"):
        raise BadStoreURL(f"store must be a URL or a Register, not {redacted(store)!r}")
    if store is None and current_fake_machine():
        return "memory://"
    if store is None:
        store = default_store()
        if not os.environ.get("POLITICS_STORE"):
            _warn_of_default(store)
    return store


@functools.cache
def _warn_of_default(store: str) -> None:
    """Say once per process that no store was named, however many workers it has."""
    log.warning(
        "%s: using %s, which elects a leader for this user on this machine only. For others, name one with servers=, "
        "store= or $POLITICS_STORE",
        explain_default_store(),
        shlex.quote(store),  # it is pasted into shells, and has a space on macOS
    )


def open_store(store: str | Register) -> Register:
    """Open the store at a URL; return a `Register` as it is. Raises `BadStoreURL`."""
    if isinstance(store, str):
        test = current_fake_machine()
        return test.open_store(store) if test else open_register(store)
    return store


def open_shared_store(store: str | Register) -> Register:
    """Do what `open_store` does, but open each URL once. Its users share connections and the thread that renews."""
    return _open_once(store) if isinstance(store, str) and not current_fake_machine() else open_store(store)


_open_once = functools.cache(open_register)


def find_store(store: str | Register | None = None, servers: Sequence[str] | None = None) -> Register:
    """Choose a store and open it. Raises `BadStoreURL`."""
    return open_store(choose_store(store, servers))
