"""The PostgreSQL store (13 or later). Start at `register.py`."""

from urllib.parse import SplitResult

from election.stores.connections.credentials import pop_login_source
from election.stores.postgresql.register import PostgreSQLRegister
from election.stores.urls.parsing import pop_timeout

__all__ = ["PostgreSQLRegister", "connect"]


def connect(parts: SplitResult, options: dict[str, str]) -> PostgreSQLRegister:
    """Return the register for a libpq URL.

    Two extra options are accepted: `timeout`, in seconds per response, and `durable=yes`, which declares that commits
    are durable even though the server has `fsync = off`.

    Raises:
        ValueError: The URL or one of the extra options is invalid.
    """
    timeout = pop_timeout(options, 1)
    durable = options.get("durable")
    if durable not in (None, "yes"):
        raise ValueError(f"durable={durable} is invalid. Use durable=yes if the storage is durable without fsync")
    logins = pop_login_source(options)
    options.clear()  # libpq validates the rest
    ours = ("timeout=", "durable=", "credential_provider=")
    query = "&".join(item for item in parts.query.split("&") if not item.startswith(ours))
    url = f"postgresql://{parts.netloc}{parts.path}?{query}"
    return PostgreSQLRegister(url, timeout, durable=bool(durable), logins=logins)
