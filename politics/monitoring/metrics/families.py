"""The names and types of the per-group metrics, and their conversion for prometheus_client.

The values live in plain attributes, and reach prometheus_client through a custom collector. Its own `Counter` and
`Gauge` write to files under `$PROMETHEUS_MULTIPROC_DIR`, where the application's endpoint would report them again.
"""

import bisect
import itertools
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from prometheus_client import generate_latest
from prometheus_client.core import Metric
from prometheus_client.utils import floatToGoString

LATENCY_BUCKETS_SECONDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
DURATION_BUCKETS_SECONDS = (0.01, 0.1, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14400.0)

FAMILIES = {
    "politics_status": ("gauge", "0 OK, 1 warning, 2 critical, as for `politics status --check`"),
    "politics_problem": ("gauge", "1 for each current problem, by reason"),
    "politics_consecutive_failures": ("gauge", "Failed runs in a row, on any worker"),
    "politics_last_success_timestamp_seconds": ("gauge", "Unix time of the last successful run on any worker, or 0"),
    "politics_run_items": ("gauge", "Items in a resumable job's latest run, until it has succeeded"),
    "politics_run_items_done": ("gauge", "How many of those items are done, on any worker"),
    "politics_group_info": ("gauge", "1 for the worker or scheduler that this job or shard belongs to"),
    "politics_store_info": ("gauge", "1 for the identity of the store that this process uses"),
    "politics_is_leader": ("gauge", "1 while this process holds a valid lease"),
    "politics_lease_remaining_seconds": ("gauge", "Time left on this process's lease"),
    "politics_leaderless_seconds": ("gauge", "Time since this process last knew of a leader"),
    "politics_fence": ("gauge", "Highest fencing token seen by this process"),
    "politics_terms": ("counter", "Elections won by this process"),
    "politics_takeovers": ("counter", "Elections won from an unresponsive leader"),
    "politics_renewals_failed": ("counter", "Lease renewals that got no response from the store"),
    "politics_renewal_seconds": ("histogram", "Lease renewal latency"),
    "politics_slots": ("counter", "Iterations, by result"),
    "politics_slot_seconds": ("histogram", "Iteration duration, by result"),
    "politics_slot_running_seconds": ("gauge", "Elapsed time of the current iteration"),
    "politics_slot_overdue": ("gauge", "1 while an iteration is still running and the next one is due"),
    "politics_buckets": ("counter", "Buckets processed by this process, by result"),
    "politics_last_slot_done_timestamp_seconds": (
        "gauge",
        "Unix time of this process's last successful iteration, or 0",
    ),
}
"""The type and the help text of each metric family."""
SAMPLE_SUFFIXES = {"gauge": [""], "counter": ["_total"], "histogram": ["_bucket", "_count", "_sum"]}


class Sample(NamedTuple):
    """The current value of one time series."""

    name: str
    labels: Mapping[str, str]
    value: float


class Histogram:
    """Counts observations by the upper bounds of their buckets. It is not thread-safe."""

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = (*bounds, math.inf)
        self._counts = [0] * len(self._bounds)
        self._sum = 0.0

    def observe(self, value: float) -> None:
        """Count one observation."""
        self._counts[bisect.bisect_left(self._bounds, value)] += 1
        self._sum += value

    def samples(self, name: str, labels: Mapping[str, str]) -> Iterator[Sample]:
        """Yield the cumulative buckets, the count and the sum."""
        for bound, count in zip(self._bounds, itertools.accumulate(self._counts), strict=True):
            le = floatToGoString(bound)  # type: ignore[no-untyped-call]
            yield Sample(f"{name}_bucket", {**labels, "le": le}, count)
        yield Sample(f"{name}_count", labels, sum(self._counts))
        yield Sample(f"{name}_sum", labels, self._sum)


def as_families(samples: Iterable[Sample]) -> list[Metric]:
    """Sort samples into prometheus_client's metric families. Unknown ones, from a newer release, are left out."""
    families = [Metric(name, text, kind) for name, (kind, text) in FAMILIES.items()]
    family_of = {family.name + suffix: family for family in families for suffix in SAMPLE_SUFFIXES[family.type]}
    for sample in samples:
        if sample.name in family_of:
            family_of[sample.name].add_sample(sample.name, dict(sample.labels), float(sample.value))
    return families


def exposition(collector: Any) -> bytes:
    """Return a collector's metrics in Prometheus's text format."""
    return generate_latest(collector)
