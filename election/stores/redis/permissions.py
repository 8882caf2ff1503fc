"""Finds out whether a user may subscribe to single channels. An ACL may allow only `PSUBSCRIBE`.

Operators alert on denied commands, so we ask the server instead of trying. Redis 6 cannot be asked, and there a process
tries once.
"""

import threading
from typing import Any

from redis.connection import Connection
from redis.exceptions import NoPermissionError, ResponseError

from election.runtime.forks import ProcessLocal

# ARGV[1] is a channel. The call fails if Redis is older than 7.0, or if one of the commands has been renamed.
CHECK_SCRIPT = b"""
local answered, allowed = pcall(function()
  return redis.acl_check_cmd('SUBSCRIBE', ARGV[1]) and redis.acl_check_cmd('UNSUBSCRIBE', ARGV[1])
end)
if not answered then return -1 end
return allowed and 1 or 0
"""
ALLOWED = 1
UNKNOWN = -1
"""Responses of `CHECK_SCRIPT`. It returns 0 if a command would be denied."""


class _Permission:
    """What a process knows about one user on one server."""

    def __init__(self) -> None:
        self.allowed: bool | None = None
        """None until the server has answered."""
        self.asking = threading.Lock()
        """Makes workers that start together share one answer. Only threads that need that answer wait for it."""


_permissions = ProcessLocal(dict[tuple[object, ...], _Permission])


def may_subscribe(connection: Connection, channel: bytes) -> bool:
    """Return whether the user of a new connection may subscribe to channels like `channel`, and unsubscribe.

    The process remembers the answer. Any other error than a refusal, such as `BUSY`, is raised and not remembered.
    """
    permission = _permission_of(connection)
    with permission.asking:
        if permission.allowed is None:
            permission.allowed = _ask(connection, channel)
        return permission.allowed


def remember_if_refusal(connection: Connection, error: ResponseError) -> None:
    """Make `may_subscribe` false from now on if `error` is a refusal, as after a change of the ACL."""
    if _is_refusal(error):
        _permission_of(connection).allowed = False


def _permission_of(connection: Connection) -> _Permission:
    # A connection has either a host and a port, or the path of a Unix socket.
    key = tuple(getattr(connection, name, None) for name in ("host", "port", "path", "username"))
    return _permissions.get().setdefault(key, _Permission())


def _ask(connection: Connection, channel: bytes) -> bool:
    try:
        script = _call(connection, b"SCRIPT", b"LOAD", CHECK_SCRIPT)
        answer: int = _call(connection, b"EVALSHA", script, b"0", channel)
        if answer != UNKNOWN:
            return answer == ALLOWED
        _call(connection, b"SUBSCRIBE", channel)
        _call(connection, b"UNSUBSCRIBE", channel)
    except ResponseError as exc:
        if not _is_refusal(exc):
            raise
        return False
    return True


def _call(connection: Connection, *command: bytes) -> Any:
    connection.send_command(*command)
    return connection.read_response()


def _is_refusal(error: ResponseError) -> bool:
    return isinstance(error, NoPermissionError) or "unknown command" in str(error).lower()
