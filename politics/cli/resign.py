"""`politics resign`: ask a leader to step down."""

import signal
from typing import Annotated

import typer

from discovery.signals import SignalQueue
from election import ask_to_resign, look
from election.clock import SystemClock
from election.record import State, shorten_name
from politics.cli.common import (
    ServersOption,
    StoreOption,
    fail,
    open_store,
    pause,
    print_error,
    print_wrapped,
    store_retry_policy,
)
from politics.cli.durations import DURATION, duration
from politics.ops.overview.control import suggest_group

POLL_SECONDS = 0.1
MAX_RETRY_SECONDS = 2.0


def resign(
    group: Annotated[str, typer.Argument(metavar="GROUP", help="The name of the group.")],
    store: StoreOption = None,
    servers: ServersOption = None,
    timeout: Annotated[
        float,
        typer.Option(help="How long to wait for the handover.", metavar=DURATION, parser=duration(infinite=False)),
    ] = 30.0,
) -> None:
    """Ask a leader to step down.

    The leader of GROUP sees the request within a quarter of a second, asks its job to stop, and releases the lease. Any
    member can be elected next, including the same one.

    The lease is never taken by force. If the leader ignores the request, the command exits with 1.

    Example: politics resign mailer --store redis://localhost
    """
    group = shorten_name(group)
    now = SystemClock().now
    is_outage_shown = False

    def report_once(message: str) -> None:
        nonlocal is_outage_shown
        if not is_outage_shown:
            print_error(message)
        is_outage_shown = True

    with open_store(store, servers) as register, SignalQueue(signal.SIGINT, signal.SIGTERM) as signals:
        leader = ask_to_resign(register, group)
        if leader is None:
            suggestion = "" if look(register, group) else suggest_group(register, group)
            fail(f"Group {group!r} has no leader{suggestion}")
        print_wrapped(f"asked {leader} to hand over {group} …")
        end = now() + timeout
        with_retries = store_retry_policy(signals, end, MAX_RETRY_SECONDS, report_once)
        while now() < end:
            record = with_retries(look, register, group)
            if record is None or record.state is not State.HELD or record.fence != leader.fence:
                print_wrapped(f"{leader} has handed over")
                return
            pause(signals, POLL_SECONDS)
        fail(f"{leader} has not handed over within {timeout:g} s. It remains leader while it renews its lease")
