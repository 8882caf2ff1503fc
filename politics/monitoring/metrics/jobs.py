"""`JobMetrics`: the metrics of `politics work`."""

from collections.abc import Callable

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram

from politics.monitoring.metrics.families import DURATION_BUCKETS_SECONDS


class JobMetrics:
    """The metrics of a `JobWorker`. Thread-safe. `reaches_database` decides `/readyz`, and must not block."""

    # Required by `serve`. A job worker is never a leader, and has no lease store.
    group = "jobs"
    leads = False
    stuck = False

    def __init__(self, reaches_database: Callable[[], bool]) -> None:
        self._reaches_database = reaches_database
        self.registry = CollectorRegistry()
        names = ["task", "result"]
        self._jobs = Counter("politics_jobs", "Finished jobs, by result", names, registry=self.registry)
        self._duration = Histogram(
            "politics_job_seconds",
            "Job duration, by result",
            names,
            registry=self.registry,
            buckets=DURATION_BUCKETS_SECONDS,
        )
        ready = Gauge("politics_job_worker_ready", "1 while this worker can claim jobs", registry=self.registry)
        ready.set_function(lambda: self.store_reachable)

    @property
    def store_reachable(self) -> bool:
        """Whether the worker reaches its database."""
        return self._reaches_database()

    def see(self, task: str, done: bool, seconds: float) -> None:
        """Record a finished job and its duration. `done` is false if it failed."""
        result = "done" if done else "failed"
        self._jobs.labels(task, result).inc()
        self._duration.labels(task, result).observe(seconds)
