"""The register for several memcached servers that shard the leases between them."""

import hashlib
from collections.abc import Callable, Sequence
from typing import Any

from election.errors import StoreUnavailable
from election.register import Cell, Register, Swap
from election.stores.memcached.register import MemcachedRegister


class ShardedRegister(Register):
    """Shards cells across several memcached servers by rendezvous hashing.

    A cell does not move when its server is down: having no leader is safer than having two.
    """

    def __init__(self, servers: list[MemcachedRegister]) -> None:
        self.servers = servers
        for server in servers:
            server.listed_hosts = len(servers)

    def identity(self) -> str:
        """Return the identities of all servers."""
        return ",".join(sorted(server.identity() for server in self.servers))

    def shard(self, name: str) -> MemcachedRegister:
        """Return the server that owns `name`. Only addresses affect the choice, not TLS or passwords."""
        return max(self.servers, key=lambda s: hashlib.sha256(f"{s.address} {name}".encode()).digest())

    def read(self, name: str) -> Cell | None:
        """Read the cell from its server."""
        return self.shard(name).read(name)

    def version(self, name: str) -> Any | None:
        """Read the version from its server."""
        return self.shard(name).version(name)

    def read_many(self, names: Sequence[str]) -> list[Cell | None]:
        """Read the cells, batched by server."""
        return self._map_servers(names, MemcachedRegister.read_many)

    def versions(self, names: Sequence[str]) -> list[Any | None]:
        """Read the versions, batched by server."""
        return self._map_servers(names, MemcachedRegister.versions)

    def _map_servers[T](self, names: Sequence[str], call: Callable[[MemcachedRegister, list[str]], list[T]]) -> list[T]:
        found: dict[str, T] = {}
        for server in self.servers:
            owned = [name for name in names if self.shard(name) is server]
            found |= zip(owned, call(server, owned), strict=True)
        return [found[name] for name in names]

    def swap(self, name: str, data: bytes, expected: Any | None) -> Any | None:
        """Compare and swap on the cell's server."""
        return self.shard(name).swap(name, data, expected)

    def swap_many(self, swaps: Sequence[Swap]) -> list[Any | StoreUnavailable | None]:
        """Swap the cells, batched by server. An unavailable server fails only its own swaps."""
        answers: dict[int, Any] = {}
        for server in self.servers:
            owned = [number for number, swap in enumerate(swaps) if self.shard(swap.name) is server]
            answers |= zip(owned, server.swap_many([swaps[number] for number in owned]), strict=True)
        return [answers[number] for number in range(len(swaps))]

    def remembers(self, seconds: float) -> bool:
        """Return whether no server can have lost a cell in the last `seconds`."""
        return all(server.remembers(seconds) for server in self.servers)

    def names(self, prefix: str = "") -> list[str]:
        """Return the indexed names of all servers."""
        return sorted(name for server in self.servers for name in server.names(prefix))

    def close(self) -> None:
        """Close all sockets."""
        for server in self.servers:
            server.close()
