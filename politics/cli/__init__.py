"""The `politics` command line: thin typer commands that parse, call and print.

Each command is a function in a module of this package. A module, and with it all that it needs, is imported when its
command runs. So `politics --help` and every command start quickly.
"""

import contextlib
import errno
import importlib
import os
import sys
import threading
from io import TextIOWrapper
from typing import Annotated, Any

import typer

from politics.cli.usage import Checkable, Command, Group, NumbersAreArguments, texts_of

__all__ = ["COMMANDS", "app", "load", "main"]

EXIT_TIMED_OUT = 124
"""The exit status if work has not returned in time: see `politics.runtime.daemon`."""
LAST_WORD = 5.0
"""Seconds that a process with this status has to end by itself."""

COMMANDS = {
    "demo": ("demo.demo", "Watch three workers elect a leader, lose it, and go on."),
    "run": ("run", "Run a worker or a Scheduler until SIGTERM or Ctrl-C."),
    "work": ("jobs.work", "Do the jobs that your program has put, until SIGTERM or Ctrl-C."),
    "share": ("share", "Share one object among all who run this command."),
    "next": ("schedules", "Show the next ticks of a schedule."),
    "status": ("status", "Show who leads each group, and who stands by."),
    "dashboard": ("dashboard", "Serve a live page that shows who leads, and what went wrong."),
    "resign": ("resign", "Ask the leader of GROUP to hand over."),
    "trigger": ("schedules", "Let the leader of GROUP run the work of its schedule now, once."),
    "pause": ("schedules", "Let GROUP skip its ticks or slots, until `politics resume`."),
    "resume": ("schedules", "Let GROUP go on after `politics pause`."),
    "forget": (
        "forget",
        "Retire a removed job, replace an unreadable record, drop a future tick, or remove old locks.",
    ),
    "lock": ("lock", "Run COMMAND while holding the lease NAME."),
    "jobs": ("jobs.operate", "See the queues of jobs, and retry, cancel or hold up what is in them."),
    "feeds": ("feeds", "See the items of a feed whose work has failed, and have them dealt again."),
    "doctor": ("doctor", "Check the store, the clocks, the network and the workers."),
    "services": ("services", "List the services on the network."),
    "lookup": ("services", "Print the address of a service."),
    "call": ("services", "Call a method of a service and print its answer."),
    "borrow": ("services", "Run COMMAND while a service is reserved for it."),
    "ring": ("ring", "Share a tuple space on the network, or list the services in rings."),
}
"""Each command with the module that defines it, and the first paragraph of its docstring, which `--help` shows."""

SETTINGS: dict[str, Any] = {"pretty_exceptions_enable": False, "rich_markup_mode": None}


EPILOG = """
Exit status:
  0    done
  1    failed; one line says why
  2    wrong usage; one line says what is wrong
  130  ended by Ctrl-C
Some commands have more: see `politics COMMAND --help`.

Environment:
  POLITICS_STORE       the store of the leases, unless --store names one
  POLITICS_JOBS        the database of `politics jobs`
  POLITICS_SECRET      the secret that signs announcements of services
  POLITICS_INTERFACES  the network interfaces to use: eth1, 192.168.56.0/24
  POLITICS_ADVERTISE   the address at which others reach this machine
  POLITICS_HEARTBEAT   the interval between a worker's announcements

Start with: politics demo
"""


class _Commands(Group):
    """Lists the commands without importing them, and imports the one that is used."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        name, command, rest = super().resolve_command(ctx, args)
        return name, load(name) if name else command, rest


def load(name: str) -> Any:
    """Import a command and return it, as click knows it."""
    function = getattr(importlib.import_module(f"politics.cli.{COMMANDS[name][0]}"), name)
    if isinstance(function, typer.Typer):  # a command with commands of its own
        return typer.main.get_command(function)
    alone = typer.Typer(add_completion=False, **SETTINGS)
    kind = {"call": NumbersAreArguments, "status": Checkable}.get(name, Command)
    alone.command(name, cls=kind, **texts_of(function.__doc__ or COMMANDS[name][1]))(function)  # python -OO
    return typer.main.get_command(alone)


app = typer.Typer(name="politics", cls=_Commands, epilog=texts_of(EPILOG)["epilog"], no_args_is_help=True, **SETTINGS)
for _name, (_, _help) in COMMANDS.items():
    app.command(_name, help=_help)(lambda: None)


def _print_version(wanted: bool) -> None:
    if wanted:
        from politics import __version__

        print(f"politics {__version__}")
        raise typer.Exit


@app.callback()
def _politics(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version and exit.")
    ] = False,
) -> None:
    """Of many identical daemons, let one do the work: leader election and coordination for a cluster."""


def main() -> None:
    """Run the command line: exit 0 done, 1 failed, 2 wrong usage. `politics.__main__` is the console script."""
    if isinstance(sys.stdout, TextIOWrapper) and sys.stdout.errors == "strict":
        # As standard error does. A name may have signs that the encoding lacks, above all on Windows.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        try:
            app(prog_name="politics")
        finally:
            if isinstance(sys.stdout, TextIOWrapper) and not sys.stdout.closed:
                with contextlib.suppress(BrokenPipeError):
                    sys.stdout.flush()  # here, where it can still be said that the disk is full
    except SystemExit as exc:
        if exc.code == EXIT_TIMED_OUT:
            # When it exits, Python waits for all calls in executors. The work that has not returned may be one of them.
            timer = threading.Timer(LAST_WORD, os._exit, (EXIT_TIMED_OUT,))
            timer.daemon = True
            timer.start()
        raise
    except Exception as exc:
        # Imported here, so that --help needs none of it.
        from discovery.errors import BadAddress, BadAnnouncement, BadTime, BadURL, DiscoveryError
        from election import BadPolicy, BadStoreURL, ElectionError
        from politics.cli.common import complain

        if isinstance(exc, OSError) and exc.errno in (errno.ENOSPC, errno.EIO, errno.EFBIG):
            complain(f"the output cannot be written: {exc.strerror}")
            if isinstance(sys.stdout, TextIOWrapper):
                with open(os.devnull, "w") as nowhere:  # for what Python still holds, and would write when it exits
                    os.dup2(nowhere.fileno(), sys.stdout.fileno())
            sys.exit(1)
        if not isinstance(exc, DiscoveryError | ElectionError):
            raise
        complain(exc)
        usage = BadStoreURL | BadPolicy | BadAddress | BadAnnouncement | BadTime | BadURL
        sys.exit(2 if isinstance(exc, usage) else 1)
