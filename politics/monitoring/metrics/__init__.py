"""Prometheus metrics and HTTP health checks for workers. Requires the `metrics` extra. Start reading at `groups`."""

try:
    import prometheus_client as _prometheus_client  # noqa: F401
except ModuleNotFoundError as exc:
    raise ModuleNotFoundError(
        "Metrics need an extra library. Run: pip install prometheus-client", name=exc.name
    ) from exc

from politics.monitoring.metrics.families import exposition
from politics.monitoring.metrics.groups import MetricFamilies, Metrics
from politics.monitoring.metrics.jobs import JobMetrics
from politics.monitoring.metrics.server import serve

__all__ = ["JobMetrics", "MetricFamilies", "Metrics", "exposition", "serve"]
