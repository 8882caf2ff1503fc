"""`politics dashboard`: one live page for operators."""

import contextlib
import os
import queue
import signal
import socket
from typing import TYPE_CHECKING, Annotated

import typer

from discovery.signals import SignalQueue
from election import BadStoreURL
from election.stores.install_hints import install_command
from politics.cli.common import ServersOption, StoreOption, name_of_store, out, why_not_bound
from politics.cli.logs import LogLevel, configure
from politics.cli.readonly import existing_register
from politics.runtime.systemd import ServiceManager
from politics.settings import service_manager

if TYPE_CHECKING:
    from politics.jobs.admin import JobAdmin

PORT = 7648
"""The port of the page. It is the next one after that of rings."""
SHORTEST_TOKEN = 16
"""The fewest characters of a token. Nobody can guess so many by trying."""


def dashboard(
    groups: Annotated[
        list[str] | None,
        typer.Argument(metavar="GROUP", help="The groups to show. Default: all that the network and the store know."),
    ] = None,
    store: StoreOption = None,
    servers: ServersOption = None,
    database: Annotated[
        str | None,
        typer.Option(
            "--jobs", metavar="URL", help="The database of jobs. Default: $POLITICS_JOBS.", show_default=False
        ),
    ] = None,
    host: Annotated[
        str, typer.Option(help="The address to serve on. 0.0.0.0 means every interface.", metavar="ADDRESS")
    ] = "127.0.0.1",
    port: Annotated[int, typer.Option(help="The port. 0 takes any free port.", min=0, max=65535)] = PORT,
    name: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Another name of this machine that browsers may use, as behind a proxy; repeat it for several.",
            show_default=False,
        ),
    ] = None,
    token: Annotated[
        str,
        typer.Option(
            metavar="TEXT",
            envvar="POLITICS_TOKEN",
            help="Allow actions to whoever has it: hand over, run, pause, retry. Without it the page is read only.",
            show_default=False,
        ),
    ] = "",
) -> None:
    """Serve a live page that shows who leads, and what went wrong.

    It shows each group with its leader, its members, its next tick and the last hour; and services, loans and queues of
    jobs. It runs until SIGTERM or Ctrl-C. What it tells of the last hour is what it has seen itself, so let it run.

    The page is for browsers on this machine, unless you name another address with --host. Then everybody who reaches
    that address can read it.

    Example: politics dashboard --servers 10.0.0.5:11211
    """
    try:
        from politics.ops.dashboard import sources
        from politics.ops.dashboard.actions import Actions
        from politics.ops.dashboard.app import Dashboard
        from politics.ops.dashboard.parts import PageParts
        from politics.ops.dashboard.server import serving
    except ModuleNotFoundError as exc:
        raise typer.BadParameter(f"the dashboard needs a library: {install_command('dashboard')} ({exc})") from exc
    if token and (len(token) < SHORTEST_TOKEN or not token.isascii() or not token.isprintable()):
        raise typer.BadParameter(
            f"--token must have {SHORTEST_TOKEN} characters or more, in ASCII, for instance what this prints: "
            "openssl rand -hex 16"
        )
    if not host:  # for the system this would mean every interface
        raise typer.BadParameter("--host is empty: name an address, or leave the option out")
    configure(LogLevel.INFO, as_json=False)
    with contextlib.ExitStack() as stack, SignalQueue(signal.SIGTERM, signal.SIGINT) as signals:
        register, parts = stack.enter_context(existing_register(store, servers)), PageParts()
        where = name_of_store(store, servers)
        looks = [sources.groups(parts, stack, register, where, groups or []), sources.services(parts, stack, register)]
        admin = _admin_of(database or os.environ.get("POLITICS_JOBS", ""), stack)
        if admin:
            looks.append(sources.jobs(parts, admin))
        page = Dashboard(parts, Actions(register, admin), token, name or [])
        try:
            found = stack.enter_context(serving(page, host, port))
        except OSError as exc:
            raise typer.BadParameter(f"--port {port} of --host {host} cannot be used: {why_not_bound(exc)}") from exc
        stack.enter_context(sources.looking(*looks))
        shown = {"0.0.0.0": socket.gethostname(), "::": socket.gethostname()}.get(host, host)
        shown = f"[{shown}]" if ":" in shown else shown
        out.print(f"dashboard on http://{shown}:{found}/")
        _wait(signals)


def _wait(signals: SignalQueue) -> None:
    """Wait for a signal. A service manager is told when we are ready, and that we live: see `politics@.service`."""
    manager = ServiceManager(*service_manager())
    manager.notify("READY=1")
    while True:
        try:
            signals.get(timeout=manager.period)
        except queue.Empty:
            manager.notify("WATCHDOG=1")
        else:
            return manager.notify("STOPPING=1")


def _admin_of(url: str, stack: contextlib.ExitStack) -> "JobAdmin | None":
    """Open the database of the jobs, if there is one."""
    if not url:
        return None
    try:
        from politics.jobs.admin import JobAdmin
        from politics.jobs.database import Database
    except ModuleNotFoundError as exc:
        raise BadStoreURL(f"--jobs needs a library: {install_command('jobs')} ({exc})") from exc
    return JobAdmin(stack.enter_context(contextlib.closing(Database(url, create=False))))
