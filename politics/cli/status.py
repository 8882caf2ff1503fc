"""`politics status`: who leads each group, and who stands by."""

import contextlib
import json
import math
import os
import signal
import time
from collections.abc import Callable, Iterator
from typing import Annotated, Any

import typer
from rich.live import Live
from rich.text import Text

from discovery.errors import MulticastUnavailable
from discovery.signals import SignalQueue
from election import Register
from politics.cli.check import PATIENCE, PAUSE, check, end
from politics.cli.common import (
    ServersOption,
    StoreOption,
    complain,
    name_of_store,
    out,
    pause,
    register_of,
)
from politics.cli.durations import DURATION
from politics.cli.lock import seconds
from politics.cli.picture import fitting, picture
from politics.group.directory import listening
from politics.group.peers import Peer
from politics.overview.groups import FEW, Rows
from politics.overview.history import History
from politics.overview.row import TIMES
from politics.overview.verdict import Status
from politics.settings import unnamed


def status(
    groups: Annotated[
        list[str] | None,
        typer.Argument(metavar="GROUP", help="The groups to show. Default: all that the network and the store know."),
    ] = None,
    store: StoreOption = None,
    servers: ServersOption = None,
    watch: Annotated[bool, typer.Option("--watch", help="Look again every second, until Ctrl-C.")] = False,
    wide: Annotated[
        bool, typer.Option("--wide", help="Show fences, when the lease was renewed, and the store of each member too.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON array per look.")] = False,
    checks: Annotated[
        bool, typer.Option("--check", help="Print one line, and exit as a plugin of Nagios, Icinga or Checkmk.")
    ] = False,
    ran_within: Annotated[
        float | None,
        typer.Option(
            parser=seconds,
            help="With --check: each GROUP is a lock, and needs a run that ended well in this time: 26h.",
            metavar=DURATION,
        ),
    ] = None,
) -> None:
    """Show who leads each group, and who stands by.

    The store says who leads: host and process, how much of the lease is left, the slot and its state.

    Of a group whose work is divided into shards it says who has which.

    Without a GROUP, if there are more than 100, it leaves out the free leases that nobody uses, such as old locks, and
    says how many they are. --json has them all.

    The network says who else is there. The command listens for a second at most. It shows each member below its group,
    and whether it leads; SPLIT means that two members of a group use different stores.

    With --check, a GROUP that is named must have a leader. With --ran-within 26h it is a nightly job instead that
    `politics lock --once-per` or `politics lock --hold` runs.

    The times compare the wall clock of this machine with that of the leader. The election itself compares no clocks.

    Exit status:
      0  the store answered; with --check: OK
      1  nobody answered; with --check: WARNING
      2  wrong usage; with --check: CRITICAL
      3  with --check: UNKNOWN, or wrong usage

    Example: politics status mailer --watch --servers 10.0.0.5:11211
    """
    groups = groups or []

    @contextlib.contextmanager
    def opened() -> Iterator[Rows]:
        with register_of(store, servers) as register, network(register) as heard:
            # With --json all rows are printed: a program cannot read the hint that says how many are left out.
            yield Rows(register, name_of_store(store, servers), groups, heard, math.inf if as_json else FEW)

    if checks:
        if watch or wide or as_json:
            end(Status.UNKNOWN, "--check goes without --watch, --wide and --json")
        if ran_within and not groups:
            end(Status.UNKNOWN, "--ran-within needs the names of the locks")
        named = store or servers or os.environ.get("POLITICS_STORE")
        check(opened, groups, "" if named else f"({unnamed()}: add --store)", ran_within)
    if ran_within:
        raise typer.BadParameter("goes with --check", param_hint="--ran-within")
    with opened() as rows:
        history, live = History(), watch and not as_json and out.is_live

        def show(patience: float = 0.0) -> Text | str:
            found, until = rows.look(), time.monotonic() + patience
            while time.monotonic() < until and any(row["state"] == "silent" for row in found):
                history.see(found, rows.now)  # our clocks may differ: a leader that lives renews its lease meanwhile
                time.sleep(PAUSE)
                found = rows.look()
            if as_json:
                return json.dumps([printed(row) for row in found])
            history.see(found, rows.now)
            told = found, rows.hint, history.wrong(rows.now)
            return fitting(*told, wide=wide) if live else picture(*told, wide=wide)

        first = show(0.0 if watch else PATIENCE)
        if rows.trouble:
            complain(rows.trouble)
        if not watch:
            out.print(first)
            raise typer.Exit(rows.status)
        # Every second, also where the store sends hints: the time that is left of each lease is shown.
        # Ctrl-C interrupts a look at once. SIGTERM is handled between two looks, so that the cursor comes back.
        with SignalQueue(signal.SIGTERM) as signals:
            if not live:
                out.print(first)
                while True:
                    pause(signals, 1.0)
                    out.print(show())
            with Live(first, console=out, auto_refresh=False) as display:
                while True:
                    pause(signals, 1.0)
                    display.update(show(), refresh=True)


@contextlib.contextmanager
def network(register: Register) -> Iterator[Callable[[], list[Peer]]]:
    """Listen inside the block. Yields a function that returns the peers. If they cannot be heard, print why."""
    with contextlib.ExitStack() as stack:
        try:
            heard = stack.enter_context(listening(register))
        except MulticastUnavailable as exc:
            complain(f"members are not heard: {exc}")
            heard = list
        yield heard


def printed(row: dict[str, Any]) -> dict[str, Any]:
    """Return a row as `--json` prints it."""
    return {key: value for key, value in row.items() if key not in TIMES}
