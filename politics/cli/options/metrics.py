"""The `--metrics-port` and `--metrics-host` options of `politics run` and `politics work`."""

import contextlib
import importlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from politics.runtime.loggers import guarded_logger

if TYPE_CHECKING:
    from election import Register
    from politics.monitoring.metrics import JobMetrics, Metrics

log = guarded_logger("politics")

MetricsPortOption = Annotated[
    int | None,
    typer.Option(
        help="Serve /metrics (Prometheus), /healthz, /readyz and /leader on this port. 0 picks a free one.",
        metavar="PORT",
        min=0,
        max=65535,
        show_default="none",
    ),
]
MetricsHostOption = Annotated[
    str,
    typer.Option(
        help="The address to bind for metrics. Use :: for all IPv4 and IPv6 addresses.",
        metavar="ADDRESS",
        show_default="127.0.0.1",
    ),
]


def require_metrics_extra() -> None:
    """Raise `typer.BadParameter` if `politics.monitoring.metrics` lacks its optional dependency."""
    try:
        importlib.import_module("politics.monitoring.metrics")
    except ModuleNotFoundError as exc:
        raise typer.BadParameter(f"--metrics-port: {exc}") from exc


@contextlib.contextmanager
def serve_metrics(
    subject: str,
    metrics: "Sequence[Metrics | JobMetrics]",
    host: str,
    port: int,
    healthy: Callable[[], bool],
    stores: "Mapping[str, Register] | None" = None,
) -> Iterator[None]:
    """Serve metrics until the block exits, and log the port under `subject`."""
    from politics.monitoring.metrics import serve

    with contextlib.ExitStack() as stack:
        try:
            bound_port = stack.enter_context(serve(metrics, host, port, healthy, stores=stores))
        except OSError as exc:
            where = f"--metrics-host {host} --metrics-port {port}"
            raise typer.BadParameter(f"Cannot listen on {where}: {exc.strerror}") from exc
        log.info("%s: metrics on port %d of %s", subject, bound_port, host)
        yield
