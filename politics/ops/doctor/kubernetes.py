"""Findings about Kubernetes Leases. Pure."""

from collections.abc import Iterator, Mapping

from politics.ops.doctor.findings import MAX_LISTED_NAMES, Finding, advice

MAX_SAFE_TTL_SECONDS = 30.0
"""An etcd restore is assumed to keep the API servers down for longer than this. See contributing/proof.md."""


def check_lease_lengths(ttl: float, held: Mapping[str, float]) -> Iterator[Finding]:
    """Warn about leases that could outlast an etcd restore, given the configured TTL and each held lease's TTL."""
    long = [name for name, seconds in held.items() if seconds > MAX_SAFE_TTL_SECONDS]
    longest = max([ttl, *held.values()])
    if longest > MAX_SAFE_TTL_SECONDS:
        names = f" ({', '.join(long[:MAX_LISTED_NAMES])})" if long else ""
        yield advice(
            "kubernetes",
            f"a {longest:g} s lease{names} could outlast an etcd restore, which would allow two leaders",
            f"use a lease of at most {MAX_SAFE_TTL_SECONDS:g} s, or keep the API servers down for a full lease when "
            "you restore etcd",
        )
