"""`politics pause` and `resume`: make a group skip its runs, and let it continue."""

from shlex import quote
from typing import Annotated

import typer

from election.record import shorten_name
from politics.cli.common import ServersOption, StoreOption, open_store, print_wrapped, store_options
from politics.ops.pause import set_paused

GroupArgument = Annotated[
    str,
    typer.Argument(
        metavar="GROUP",
        help="A group, SCHEDULER/JOB, a scheduler (all its jobs) or a `@jobs.each` job (all its entries).",
    ),
]


def pause(group: GroupArgument, store: StoreOption = None, servers: ServersOption = None) -> None:
    """Pause a group.

    GROUP skips its ticks or iterations until `politics resume`. The leader notices within a second or two. Skipped runs
    are logged and not caught up. A running job continues, but is not rerun if it is interrupted. `politics trigger`
    still works.

    The pause survives failovers. If the store loses it, running workers restore it.
    """
    group = shorten_name(group)
    with open_store(store, servers) as register:
        resume_command = f"politics resume {quote(group)}{store_options(store, servers)}"
        has_paused_jobs = False
        try:
            for name, was_paused in set_paused(register, group, paused=True):
                if was_paused:
                    print_wrapped(f"{name} is already paused")
                elif name == group:
                    print_wrapped(f"{name} is paused. To resume it, run: {resume_command}")
                else:
                    print_wrapped(f"{name} is paused")
                    has_paused_jobs = True
        finally:  # an error for one job leaves the others paused
            if has_paused_jobs:
                print_wrapped(f"To resume all jobs, run: {resume_command}")


def resume(group: GroupArgument, store: StoreOption = None, servers: ServersOption = None) -> None:
    """Resume a paused group.

    The leader notices within a second or two. Skipped runs are not caught up.
    """
    group = shorten_name(group)
    with open_store(store, servers) as register:
        for name, was_paused in set_paused(register, group, paused=False):
            print_wrapped(f"{name} is resumed" if was_paused else f"{name} is not paused")
