"""Turns a memcached URL into a register."""

from urllib.parse import SplitResult, unquote

from election.register import Register
from election.stores.connections.tls import TLSFiles
from election.stores.memcached.access import ServerAccess
from election.stores.memcached.register import MemcachedRegister
from election.stores.memcached.sharded import ShardedRegister
from election.stores.urls.parsing import address, check_unix_sockets, pop_timeout

DEFAULT_PORT = 11211
MAX_LOGIN_BYTES = 255


def connect(parts: SplitResult, options: dict[str, str]) -> Register:
    """Return the register for `//[user:password@]host[:port][,host[:port]…]` or `//[user:password@]/path.sock`.

    The `memcacheds` scheme enables TLS, with the options `ca`, `cert` and `key`.

    Raises:
        ValueError: An address or option is invalid. The message never contains the password.
    """
    timeout = pop_memcached_timeout(options)
    login, hosts = _login(parts)
    tls = None
    if parts.scheme == "memcacheds":
        tls = TLSFiles(*(options.pop(name, "") for name in ("ca", "cert", "key")))
        if tls.key and not tls.cert:
            raise ValueError("key= requires cert=")
    if not hosts and parts.path.strip("/"):
        if tls:
            raise ValueError("TLS is not supported on a Unix socket. Use memcached://")
        check_unix_sockets()
        return MemcachedRegister("", 0, timeout, ServerAccess(unquote(parts.path), login))
    access = ServerAccess("", login, tls)
    servers = [MemcachedRegister(*item, timeout, access) for item in parse_addresses(hosts)]
    return servers[0] if len(servers) == 1 else ShardedRegister(servers)


def pop_memcached_timeout(options: dict[str, str]) -> float:
    """Remove the `timeout` option and return it in seconds. Raises ValueError."""
    return pop_timeout(options, 0.5)


def parse_addresses(hosts: str) -> list[tuple[str, int]]:
    """Parse a comma-separated list of `host[:port]`. Raises ValueError."""
    return [address(part, DEFAULT_PORT) for part in hosts.split(",")]


def _login(parts: SplitResult) -> tuple[bytes, str]:
    """Return the login for `ServerAccess`, and the hosts."""
    userinfo, at, hosts = parts.netloc.rpartition("@")
    if "@" in parts.path and not at:
        raise ValueError("a / in a password must be encoded as %2F")
    user, _, password = userinfo.partition(":")
    user = unquote(user)
    password = unquote(password)
    if not at:
        return b"", hosts
    login = f"{user} {password}".encode()
    if not all(item and item.isprintable() and " " not in item for item in (user, password)):
        raise ValueError("expected a user and a password without spaces, as in memcached://user:password@host")
    if len(login) > MAX_LOGIN_BYTES:
        raise ValueError(f"the user and password together exceed {MAX_LOGIN_BYTES - 1} bytes")
    return login, hosts
