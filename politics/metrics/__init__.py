"""Prometheus metrics and HTTP health checks for workers. Requires the `metrics` extra. Start reading at `groups`."""

try:
    import prometheus_client as _prometheus_client  # noqa: F401
except ModuleNotFoundError as exc:
    raise ModuleNotFoundError(
        "Metrics need an extra library. Run: pip install prometheus-client", name=exc.name
    ) from exc

from politics.metrics.families import exposition
from politics.metrics.groups import MetricFamilies, Metrics
from politics.metrics.jobs import JobMetrics
from politics.metrics.server import serve

__all__ = ["JobMetrics", "MetricFamilies", "Metrics", "exposition", "serve"]
