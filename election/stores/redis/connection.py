"""Creates redis-py connections, and translates their errors."""

import re
import ssl
from typing import Any

from redis import exceptions
from redis.connection import Connection

from election.errors import StoreUnavailable

DEFAULT_USER = "default"
"""The user of a connection that names none."""
ERRORS = (exceptions.RedisError, OSError, ValueError)
_DENIED = (exceptions.AuthenticationError, exceptions.AuthorizationError, exceptions.NoPermissionError)
_MEMCACHED_RESPONSE = r"protocol error(: b?'(CLIENT_)?ERROR|, got .[CE]. as reply type)"
"""memcached's `ERROR`, or `CLIENT_ERROR` if it has a password. hiredis reports only the first letter."""
_PERMANENT_ERRORS = {
    "not allowed from script": " (INFO is needed to detect rollbacks. Use a Redis or Valkey that allows it in scripts, "
    "or a different store)",
    r"(unknown command|permissions to run the) .wait\b": " (replicas= needs the WAIT command. Add +wait to the ACL)",
    r"unknown command .sentinel\b": " (this is not a Sentinel. List the Sentinels, whose default port is 26379)",
    r"permissions to run the .sentinel\b": " (the user needs +sentinel|get-master-addr-by-name)",
    r"unknown( \w+)? command|no permissions|user executing the script|ACL failure in script": " (the user needs INFO, "
    "SCRIPT LOAD, EVALSHA, GET, SET, GETRANGE, SCAN and PUBLISH on the keys and channels politics:*)",
    "wrong.version.number|record.layer.failure": " (this port does not use TLS. Use redis://, or the TLS port)",
    _MEMCACHED_RESPONSE: " (this looks like a memcached. Use memcached://, or the port of Redis)",
    "DB index|WRONGTYPE": "",
}
"""Patterns of permanent errors, and the advice to append."""


def new_connection(settings: dict[str, Any]) -> Connection:
    """Return an unopened connection that neither retries commands nor reconnects."""
    connection_class: type[Connection] = settings.get("connection_class", Connection)
    return connection_class(**{name: value for name, value in settings.items() if name != "connection_class"})


def format_address(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def unavailable(address: str, reason: str, *, permanent: bool) -> StoreUnavailable:
    """Return the error for the server at `address`."""
    problem = "cannot be used" if permanent else "is unavailable"
    return StoreUnavailable(f"Redis at {address} {problem}: {reason}", permanent=permanent)


def translate_error(address: str, exc: Exception, *, responded: bool) -> StoreUnavailable:
    """Return the error to raise for one of `ERRORS`. `responded` is whether the server has ever responded."""
    # Strip the echoed arguments and the script hash from the message.
    message = re.split(r",? (?:with args beginning|script: [0-9a-f]{40})", str(exc))[0] or type(exc).__name__
    # Redis and its proxies report errors as text, and redis-py has classes for only a few of them.
    advice = next((hint for pattern, hint in _PERMANENT_ERRORS.items() if re.search(pattern, message, re.I)), None)
    untrusted = isinstance(exc.__context__, ssl.SSLCertVerificationError)
    permanent = untrusted or isinstance(exc, _DENIED) or advice is not None
    if advice is None and not responded and re.search("reset by peer|closed by server", message):
        advice = (
            " (if it requires TLS, use rediss:// or rediss+sentinel://. Without a password, protected-mode rejects "
            "remote hosts)"
        )
    return unavailable(address, message + (advice or ""), permanent=permanent)
