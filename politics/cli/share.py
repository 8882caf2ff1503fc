"""`politics share`: the server and the client of one object, in one file or in two."""

import contextlib
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import typer

from politics.cli.common import ServersOption, StoreOption, as_typed
from politics.cli.durations import DURATION, duration
from politics.cli.importing import import_place
from politics.cli.leased_command import telling_a_service_manager
from politics.cli.logs import LogLevel, configure
from politics.cli.run import LogLevelOption, saying_whose_error
from politics.leading.shared import Shared
from politics.runtime.validation import check_plain_callables


def share(
    file: Annotated[str, typer.Argument(metavar="FILE", help="A Python file with server(), client(object) or both.")],
    name: Annotated[
        str | None,
        typer.Option(help="What is shared. The same for all.", metavar="NAME", show_default="the file's name"),
    ] = None,
    store: StoreOption = None,
    servers: ServersOption = None,
    ttl: Annotated[
        float,
        typer.Option(
            help="A silent server is replaced after this time. The same for all.", metavar=DURATION, parser=duration()
        ),
    ] = 10.0,
    log_level: LogLevelOption = LogLevel.INFO,
) -> None:
    """Share one object among all who run this command.

    FILE has two functions, or one of them:

    server() returns the object. It is called in the process that is elected to serve it.

    client(object) uses the object, wherever it is. It is called in every process, and ends it by returning.

    Start the same command as often as you like, on as many machines as you like. If the process that serves dies,
    another one is elected, and calls server() anew: what the object knew is lost, unless server() reads it from a file,
    say. Calls wait meanwhile. The process that serves goes on until all clients have returned.

    With server and client in two files, give both the same --name. Without client() a process serves until SIGTERM or
    Ctrl-C.

    Exit status:
      0    client() has returned; or a signal ended a process without one
      1    client() has failed, or the store or FILE cannot be used
      2    wrong usage
      130  Ctrl-C ended client()
      143  SIGTERM ended client()
      n    client() called sys.exit(n)

    Example: politics share tasks.py --servers 10.0.0.5:11211
    """
    configure(log_level, as_json=False)
    with saying_whose_error(file):
        module = import_place(file)
    found = {name: getattr(module, name, None) for name in ("server", "client")}
    server, client = (function if callable(function) else None for function in found.values())
    if not server and not client:
        raise typer.BadParameter(
            f"{file} has no function server() that returns an object to share, and no client(object) that uses it"
        )
    check_plain_callables(file, [("server", server), ("client", client)])
    name = name or (Path(file).stem if file.endswith(".py") else file.rpartition(".")[2])
    options: dict[str, Any] = {"store": store, "servers": as_typed(servers), "lease_ttl": ttl}
    shared = Shared(name, server, **options)
    if not client:
        shared.process()
        return
    with _ended_by_sigterm(), telling_a_service_manager(), saying_whose_error(file, "has failed"), shared as proxy:
        client(proxy)


@contextlib.contextmanager
def _ended_by_sigterm() -> Iterator[None]:
    """Let SIGTERM raise an exception inside the block, as Ctrl-C does, so that `finally` blocks run.

    The client is interrupted instead of being asked to stop, because nobody knows between which of its calls it may
    stop. If its next call failed instead, that might be the one that reports a task as done.
    """
    before = signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
