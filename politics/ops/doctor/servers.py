"""Generic findings about any store, measured through the `Register` interface. Pure."""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from politics.ops.doctor.findings import Finding, advice, check_latency, connection_remedy, danger, fine

SLOW_LOOKUP_SECONDS = 0.5
"""The shortest default timeout of a store. A working name server responds much sooner."""


@dataclass(frozen=True, slots=True)
class StoreHost:
    """Measurements of one host that a store's URL names.

    Attributes:
        name: A host name, an IP address or the path of a Unix socket.
        is_local: Whether it leads to whichever host uses it, as `localhost` does.
        lookup_seconds: How long it took to look the name up, or to fail to.
    """

    name: str
    is_local: bool = False
    lookup_seconds: float = 0.0

    @property
    def has_slow_lookup(self) -> bool:
        """Whether the lookup alone could use up a timeout."""
        return self.lookup_seconds >= SLOW_LOOKUP_SECONDS


@dataclass(frozen=True, slots=True)
class StoreServer:
    """Measurements of a store.

    Attributes:
        kind: The kind of store, e.g. `postgresql`.
        error: Why the store cannot be used; empty if it can.
        generation: The generation of one of its keys; empty if unknown.
        reads: Read times in seconds.
        swaps: Times of deliberately failing compare-and-swap requests, in seconds.
        leases: The number of stored leases; None if the store cannot list them.
        hints: Whether change notifications work; None if the store does not support them.
        has_slow_lookup: Whether the notifications' connection may only have been waiting for a name lookup.
        listing_error: Why the store, which can be read, has not listed its leases; empty if it has.
    """

    kind: str
    error: str = ""
    identity: str = ""
    generation: str = ""
    reads: tuple[float, ...] = ()
    swaps: tuple[float, ...] = ()
    leases: int | None = None
    hints: bool | None = None
    has_slow_lookup: bool = False
    listing_error: str = ""


def check_store_hosts(hosts: Sequence[StoreHost]) -> Iterator[Finding]:
    """Yield the findings about the hosts in a store's URL."""
    local = [host.name for host in hosts if host.is_local]
    if local:
        yield advice(
            "store",
            f"is at a loopback address or a local socket ({', '.join(local)}), so it serves this host only. "
            "That is fine for a proxy or a pooler in front of a shared server, or for a member of a cluster",
            "if other hosts run the same jobs or take the same locks, make sure that they all reach one server. "
            "Otherwise each host elects its own leader",
        )
    for host in hosts:
        if host.has_slow_lookup:
            yield advice(
                "store",
                f"looking up the name {host.name} takes {host.lookup_seconds:.1f} s. That delays every new "
                "connection, so a health check may time out, and a leader that reconnects may lose its lease",
                "check this host's DNS settings: its first name server may be down",
            )


def check_generic_store(server: StoreServer, ttl: float) -> Iterator[Finding]:
    """Yield the findings about a store, for leases of `ttl` seconds."""
    if server.error.startswith("credential_provider="):
        problem = server.error.removeprefix("credential_provider=")
        yield danger("credential_provider", problem, "fix the provider. No leader can be elected until then")
        return
    if server.error:
        # The operating system's text, as in `connection_remedy`. It selects only the advice.
        reached = not re.search("refused|timed out", server.error)
        if reached:
            remedy = "fix this error, or correct the URL"
        else:  # the error's text includes the server's address, so it also serves as `where`
            remedy = connection_remedy(where=server.error, error=server.error)
        yield danger(server.kind, server.error, f"{remedy}. No leader can be elected until then")
        return
    for what, trips in (("a read", server.reads), ("a no-op write", server.swaps)):
        if trips:
            yield check_latency(server.kind, f"completes {what}", trips, ttl)
    generation = f", generation {server.generation}" if server.generation else ""
    yield fine(server.kind, f"is the store {server.identity}{generation}")
    if server.hints is not None:
        yield _check_notifications(server)
    if server.listing_error:
        text = f"does not list its leases, so no write was tested: {server.listing_error}"
        yield advice(server.kind, text, "allow listing, or give each command a group's name. Elections do not need it")
    if server.leases is not None:
        leases = "1 lease" if server.leases == 1 else f"{server.leases} leases"
        yield fine(server.kind, f"stores {leases}")


def check_plugin_store(server: StoreServer, ttl: float, *, has_generations: bool) -> Iterator[Finding]:
    """Yield the findings about another package's store, for leases of `ttl` seconds."""
    if server.error:  # we do not know its driver's words, so "refused" may be about a connection or a login
        yield danger(
            server.kind, server.error, "fix this error, or correct the URL. No leader can be elected until then"
        )
    else:
        yield from check_generic_store(server, ttl)
    if not has_generations:
        yield advice(
            server.kind,
            "cannot detect a restored backup or a failover that loses writes, so either may elect two leaders",
            "stop all processes before a restore, and use only synchronous replication",
        )


def _check_notifications(server: StoreServer) -> Finding:
    if server.hints:
        return fine(server.kind, "sends change notifications")
    if server.has_slow_lookup:
        untested = "change notifications could not be tested, because the name lookup is slow"
        return advice(server.kind, untested, "fix the lookup, and run the doctor again")
    missing = "change notifications do not arrive, so workers poll and handovers are slower"
    remedy = "connect directly, bypassing any connection pooler or proxy"
    if server.kind == "kubernetes":
        remedy = "grant this account the verb `watch` on leases, or bypass any proxy"
    elif server.kind == "redis":
        remedy = "bypass any proxy, or add `&politics:*` to the user's ACL, with +subscribe and +unsubscribe"
    return advice(server.kind, missing, remedy)


def check_credential_provider(name: str, seconds: float, ttl: float) -> Finding:
    """Return the finding about a provider whose call takes `seconds`, for leases of `ttl` seconds."""
    text = f"{name} returns in {seconds:.2f} s"
    # A renewal starts with two thirds of the lease left. Half of that is kept for logging in and for retries.
    shortest_ttl = 3 * seconds
    if ttl < shortest_ttl:
        return advice(
            "credential_provider",
            f"{text}, so a leader that reconnects after its token has expired may lose a {ttl:g} s lease",
            f"make the provider faster, or set lease_ttl to at least {math.ceil(shortest_ttl)}",
        )
    return fine("credential_provider", text)
