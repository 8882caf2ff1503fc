"""Generic findings about any store, measured through the `Register` interface. Pure."""

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass

from politics.ops.doctor.findings import Finding, advice, check_latency, connection_remedy, danger, fine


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
    """

    kind: str
    error: str = ""
    identity: str = ""
    generation: str = ""
    reads: tuple[float, ...] = ()
    swaps: tuple[float, ...] = ()
    leases: int | None = None
    hints: bool | None = None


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
    if server.hints:
        yield fine(server.kind, "sends change notifications")
    elif server.hints is not None:
        missing = "change notifications do not arrive, so workers poll and handovers are slower"
        remedy = "connect directly, bypassing any connection pooler or proxy"
        if server.kind == "kubernetes":
            remedy = "grant this account the verb `watch` on leases, or bypass any proxy"
        yield advice(server.kind, missing, remedy)
    if server.leases is not None:
        leases = "1 lease" if server.leases == 1 else f"{server.leases} leases"
        yield fine(server.kind, f"stores {leases}")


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
