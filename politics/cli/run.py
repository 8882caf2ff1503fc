"""`politics run`: run workers, as a service manager or a container does."""

import contextlib
import inspect
import logging
import traceback
from collections.abc import Callable, Iterator
from typing import Annotated, Any, TypeVar, cast, get_type_hints

import typer

from election import ElectionError, Event
from election.events import OnEvent
from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker
from politics._compat.subclasses import calls_super
from politics.cli.common import ServersOption, StoreOption, as_typed, complain
from politics.cli.durations import DURATION, duration
from politics.cli.importing import import_place
from politics.cli.logs import LogLevel, configure
from politics.runtime.validation import trim_traceback
from politics.sharding.balance import shard_lease_name
from politics.worker import process_all
from politics.worker.options import CLI_OPTIONS, WorkerOptions
from politics.worker.token_worker import GroupWorker

log = logging.getLogger("politics")

F = TypeVar("F", bound=Callable[..., object])
Runnable = GroupWorker[Any] | ShardWorker | Scheduler
_DURATIONS = ("SECONDS", DURATION)
_OURS = (GroupWorker, TokenWorker, StaticQueueWorker, ShardWorker)

Targets = Annotated[
    list[str],
    typer.Argument(
        metavar="TARGET",
        help="A TokenWorker or ShardWorker: path/to/file.py:Class or package.module:Class; or a Scheduler: "
        "path/to/file.py:jobs. "
        "Several run in one process.",
    ),
]
LogLevelOption = Annotated[
    LogLevel,
    typer.Option(
        help="Log from this level on.",
        metavar="debug|info|warning|error",
        case_sensitive=False,
        show_default="info",
    ),
]
MetricsPortOption = Annotated[
    int | None,
    typer.Option(
        help="Serve /metrics for Prometheus, /healthz and /leader on this port. 0 takes any free port.",
        metavar="PORT",
        min=0,
        max=65535,
        show_default="none",
    ),
]
MetricsHostOption = Annotated[
    str,
    typer.Option(
        help="Serve them on this address. 0.0.0.0 means every interface.",
        metavar="ADDRESS",
        show_default="127.0.0.1",
    ),
]


def _takes_settings(command: F) -> F:
    """Replace `**settings` of a command by the options in `CLI_OPTIONS`, which come after those of the store."""
    *own, _settings = inspect.signature(command).parameters.values()
    types = get_type_hints(WorkerOptions)
    types |= {name: float | None for name, (value, _) in CLI_OPTIONS.items() if value in _DURATIONS}
    settings = [
        inspect.Parameter(name, own[1].kind, default=None, annotation=Annotated[types[name], _instead(value, text)])
        for name, (value, text) in CLI_OPTIONS.items()
    ]
    vars(command)["__signature__"] = inspect.Signature([*own[:3], *settings, *own[3:]])
    return command


def _instead(value: str, text: str) -> Any:
    """Return an option that replaces a setting of the worker's class. A shell completes a value like `one|other`."""
    if value in _DURATIONS:
        return typer.Option(help=text, metavar=DURATION, parser=duration(), show_default="the class's")
    values = value.split("|") if "|" in value else []
    complete = (lambda: values) if values else None
    return typer.Option(help=text, metavar=value or None, show_default="the class's", autocompletion=complete)


@_takes_settings
def run(
    targets: Targets,
    store: StoreOption = None,
    servers: ServersOption = None,
    log_level: LogLevelOption = LogLevel.INFO,
    log_json: Annotated[bool, typer.Option("--log-json", help="Log one JSON object per line.")] = False,
    metrics_port: MetricsPortOption = None,
    metrics_host: MetricsHostOption = "127.0.0.1",
    **settings: Any,
) -> None:
    """Run a worker or a Scheduler until SIGTERM or Ctrl-C.

    Start the same command on as many machines as you like. Of a TokenWorker one works, and the others stand by. Of a
    StaticQueueWorker or a ShardWorker all work, each on a part of its own.

    The log goes to standard error. It says who is elected, with fence and slot, and why leadership ended.

    The first signal asks the work to stop, waits for it, and hands the lease over. A second signal ends the wait.

    Exit status:
      0    a signal ended the worker, and its work has returned
      1    an error ended the worker; one line says which
      2    wrong usage
      124  the work did not return in time, and ended in the middle
      n    the work called sys.exit(n)

    Example: politics run mailer.py:Mailer --servers 10.0.0.5:11211
    """
    configure(log_level, as_json=log_json)
    if settings.get("group") is not None and len(targets) > 1:
        raise typer.BadParameter("--group is for one worker; with several, name the group in each class")
    given = {"store": store, "servers": as_typed(servers), **settings}
    options = {name: value for name, value in given.items() if value is not None}
    workers = _make_all(targets, options)
    with contextlib.nullcontext() if metrics_port is None else _serve(workers, metrics_host, metrics_port):
        match workers:
            case [GroupWorker() | ShardWorker() as worker] if calls_super(type(worker), "process"):
                worker.process()
            case [GroupWorker() as worker]:
                GroupWorker.process(worker)  # the class may have something else of this name
            case _:
                process_all(workers)


def _make_all(targets: list[str], options: dict[str, Any]) -> list[Runnable]:
    """Return a worker or scheduler for each target, with the options.

    Raises:
        typer.BadParameter: a target or an option is wrong, or two of them campaign for one lease.
    """
    workers, leases = list[Runnable](), set[str]()
    for target in targets:
        with saying_whose_error(target):
            workers.append(_make(load(target), target, options))
        for name in leases_of(workers[-1]):
            if name in leases:
                raise typer.BadParameter(f"two of the workers are of the group {name!r}; only one could ever lead")
            leases.add(name)
    return workers


def leases_of(worker: Runnable) -> list[str]:
    """Return the names of the leases that a worker campaigns for."""
    if isinstance(worker, ShardWorker):
        return [shard_lease_name(worker.group, shard) for shard in range(worker.shards)]
    return list(worker.jobs) if isinstance(worker, Scheduler) else [worker.group]


def _make(found: type[GroupWorker[Any] | ShardWorker] | Scheduler, target: str, options: dict[str, Any]) -> Runnable:
    """Return a worker of the class, or the scheduler, with the options.

    Raises:
        typer.BadParameter: this kind of worker does not have such an option.
    """
    if isinstance(found, type) and issubclass(found, GroupWorker):
        return found(**options)
    known = inspect.signature(ShardWorker if isinstance(found, type) else found.configure).parameters
    for name in options.keys() - known:
        what = "ShardWorker" if isinstance(found, type) else "Scheduler: write it into the program"
        raise typer.BadParameter(f"--{name.replace('_', '-')} is for a TokenWorker, and {target} is a {what}")
    if isinstance(found, type):
        return found(**options)
    found.configure(**options)
    return found


@contextlib.contextmanager
def _serve(workers: list[Runnable], host: str, port: int) -> Iterator[None]:
    """Serve metrics of the workers inside the block."""
    try:
        from politics.metrics import MetricFamilies, Metrics, serve
    except ModuleNotFoundError as exc:
        raise typer.BadParameter(f"--metrics-port: {exc}") from exc
    families, by_lease = MetricFamilies(), dict[str, Metrics]()
    for worker in workers:
        by_lease.update((name, Metrics(name, families)) for name in leases_of(worker))
        _add(lambda event: by_lease[event.group].see(event), worker)
    with contextlib.ExitStack() as stack:
        try:
            found = stack.enter_context(
                serve(list(by_lease.values()), host, port, lambda: all(w.running for w in workers))
            )
        except OSError as exc:
            where = f"--metrics-port {port} of --metrics-host {host}"
            raise typer.BadParameter(f"{where} cannot be used: {exc.strerror}") from exc
        log.info("%s: metrics on port %d of %s", ", ".join(worker.group for worker in workers), found, host)
        yield


def _add(see: OnEvent, worker: Runnable) -> None:
    """Call `see` with each event of a worker, before its own `on_event`."""
    own = worker.on_event

    def on_event(event: Event) -> None:
        see(event)
        own(event)

    worker.on_event = on_event  # type: ignore[method-assign]


@contextlib.contextmanager
def saying_whose_error(target: str, what: str = "cannot be loaded") -> Iterator[None]:
    """If the program's code raises, print a traceback of that code alone and one line, and end the command."""
    try:
        yield
    except (ElectionError, typer.BadParameter):
        raise
    except Exception as exc:
        traceback.print_exception(trim_traceback(exc))
        complain(f"{target} {what}: {type(exc).__name__}: {exc}")
        raise typer.Exit(1) from exc


def load(target: str) -> type[GroupWorker[Any] | ShardWorker] | Scheduler:
    """Import and return what `target` names: a class of workers, or a scheduler.

    Raises:
        typer.BadParameter: there is no such thing, or it is neither; the message names it.
    """
    place, _, name = target.rpartition(":")
    if not place or not name.isidentifier():  # C:\jobs.py has no class
        raise typer.BadParameter(
            f"{target!r} is not path/to/file.py:Class or package.module:Class. Name the class of the worker, as in "
            "mailer.py:Mailer, or the variable that is a Scheduler, as in shop.py:jobs"
        )
    module = import_place(place)
    found = getattr(module, name, None)
    if _is_runnable(found):
        return cast(type[GroupWorker[Any] | ShardWorker] | Scheduler, found)
    there = [other for other, value in vars(module).items() if _is_runnable(value)]
    what = "does not exist" if found is None else "is no subclass of TokenWorker or another worker, and no Scheduler"
    raise typer.BadParameter(f"{name} in {place} {what}; workers there: {', '.join(sorted(there)) or 'none'}")


def _is_runnable(found: object) -> bool:
    kinds = (GroupWorker, ShardWorker)
    return isinstance(found, Scheduler) or (isinstance(found, type) and issubclass(found, kinds) and found not in _OURS)
