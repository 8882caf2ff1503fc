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
from election import BadStoreURL, Register, open_register
from politics.cli.check import PATIENCE, PAUSE, check, end
from politics.cli.common import (
    ServersOption,
    StoreOption,
    complain,
    name_of_store,
    out,
    pause,
)
from politics.cli.durations import DURATION
from politics.cli.lock import seconds
from politics.cli.readonly import existing_register, without_creating
from politics.cli.status_view import fitting, picture
from politics.ops.overview.announced import STORE, from_announcements, is_announced
from politics.ops.overview.groups import FEW, Rows
from politics.ops.overview.health_check import Status
from politics.ops.overview.row import TIMES
from politics.ops.overview.timeline import History
from politics.peers.directory import listening
from politics.peers.peer import Peer
from politics.settings import default_store, explain_default_store

NOTHING_FOUND = "Nothing matching was found over mDNS. If your network has no multicast, add --store URL."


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
            help="With --check: require a successful run of each GROUP in this period, e.g. 26h.",
            metavar=DURATION,
        ),
    ] = None,
) -> None:
    """Show who leads each group, and who stands by.

    Without a store it shows every group found over mDNS, and the groups in this user's default SQLite file. Rows marked
    mDNS come from announcements alone: the command never connects to an announced store.

    The store says who leads: host and process, how much of the lease is left, the slot and its state.

    Of a group whose work is divided into shards it says who has which.

    Without a GROUP, if there are more than 100, it leaves out the free leases that nobody uses, such as old locks, and
    says how many they are. --json has them all.

    The network says who else is there. The command listens for a second at most. It shows each member below its group,
    and whether it leads; SPLIT means that two members of a group use different stores.

    With --check, a GROUP that is named must have a leader. With --ran-within 26h it needs a successful run
    instead: of a worker, a job, `politics lock --once-per` or `politics lock --hold`.

    The times compare the wall clock of this machine with that of the leader. The election itself compares no clocks.

    Exit status:
      0  the store answered; with --check: OK
      1  nobody answered; with --check: WARNING
      2  wrong usage; with --check: CRITICAL
      3  with --check: UNKNOWN, or wrong usage

    Example: politics status mailer --watch --servers 10.0.0.5:11211
    """
    groups = groups or []
    # An empty $POLITICS_STORE is probably a mistake, so it still gets the warning about the default store.
    configured = store is not None or bool(servers) or "POLITICS_STORE" in os.environ

    @contextlib.contextmanager
    def opened() -> Iterator[Rows]:
        with _store(store, servers, configured=configured) as (register, where), network(register) as heard:
            # With --json all rows are printed: a program cannot read the hint that says how many are left out.
            yield Rows(register, where, groups, heard, math.inf if as_json else FEW)

    if checks:
        if watch or wide or as_json:
            end(Status.UNKNOWN, "--check goes without --watch, --wide and --json")
        if ran_within and not groups:
            end(Status.UNKNOWN, "--ran-within needs the names of the groups")
        named = store or servers or os.environ.get("POLITICS_STORE")
        check(opened, groups, "" if named else f"({explain_default_store()}: add --store)", ran_within)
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
            found = [rows.with_suggestion(row if configured else from_announcements(row)) for row in found]
            if as_json:
                return json.dumps([printed(row) for row in found])
            history.see([row for row in found if not is_announced(row)], rows.now)
            nothing = not configured and all(row["state"] == "unknown" and "similar" not in row for row in found)
            told = found, rows.hint or (NOTHING_FOUND if nothing else ""), history.wrong(rows.now)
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
def _store(store: str | None, servers: list[str] | None, *, configured: bool) -> Iterator[tuple[Register, str]]:
    """Yield the configured store, or the default file without its warning, and the address to display."""
    if configured:
        with existing_register(store, servers) as register:
            yield register, name_of_store(store, servers)
        return
    try:
        url = default_store()
    except BadStoreURL:  # no home directory, as in many containers: mDNS still works
        url = "memory://"
    with contextlib.closing(open_register(url)) as register:
        yield without_creating(register), url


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
    return {key: value for key, value in row.items() if key not in TIMES} | {"source": row.get("source", STORE)}
