"""`politics forget`: retire a removed job, replace an unreadable record, drop a future tick, or remove old locks."""

import math
import sys
from fnmatch import fnmatchcase
from shlex import quote
from typing import Annotated

import typer

from election import Register
from election.cell import forget as forget_record
from election.clock import SystemClock, wall_ms
from election.record import Record, check_name, decode, is_usable, reject_newer_format
from election.register import with_default_methods
from election.removal import find_removable, remove
from politics.cli.common import ServersOption, StoreOption, complain, out, register_of, same_store, say, span
from politics.cli.durations import DURATION, duration
from politics.ops.command.leases import is_unused
from politics.ops.overview.control import give_orders, meant, retire
from politics.ops.overview.row import lease_left
from politics.worker.agenda import VOID, format_instant
from politics.worker.cron.ticks import EARLIEST_VALID_CLOCK_MS, Tick, read_note, tick_lead_ms
from politics.worker.slots import read_note as read_slot

LEAST = 86_400
"""The least of `--unused-for`, in seconds. A fence goes back only if a clock is behind by more than that."""


def forget(
    group: Annotated[
        str | None,
        typer.Argument(
            metavar="GROUP",
            help="The group or job to forget. With --unused-for a pattern: 'payment-*'. Default: all locks.",
        ),
    ] = None,
    store: StoreOption = None,
    servers: ServersOption = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask first.")] = False,
    newer: Annotated[
        bool, typer.Option("--newer", help="Replace also a record that a newer version of politics has written.")
    ] = False,
    unused_for: Annotated[
        float | None,
        typer.Option(
            parser=duration(LEAST),
            help="Remove the locks that nobody has used for this long: 1d, 30d.",
            metavar=DURATION,
        ),
    ] = None,
) -> None:
    """Retire a removed job, replace an unreadable record, drop a future tick, or remove old locks.

    After you remove a job or worker, `politics forget GROUP` hides it from `politics status`, its --check and the
    dashboard. It reappears if a worker runs it again.

    While an unreadable record is in the store nobody is elected. This command replaces it by a vacant one.

    A leader that is still there goes on, and writes its record again. If there is none, another one is elected after a
    whole lease. It may run work again that the lost record called done.

    If a machine whose clock was ahead has run a tick, the group runs nothing until then. This command lets it go on
    with the next tick, while its workers run. A group with a live leader is otherwise left alone.

    A record that a newer version of politics has written is left alone: update this one. If you have gone back to this
    version for good, say --newer.

    Each lock leaves a record in its store: that of `politics lock NAME`, for example. With --unused-for this command
    removes the old ones, and leaves what has slots, ticks or other data. You may run it at any time, also from cron:
    a lock that is in use stays. In memcached old records go by themselves after a month.

    Exit status:
      0    the job was retired, the record was replaced, the group goes on, or no old lock is left
      1    nothing was changed; one line says why
      2    wrong usage, or --yes is missing and there is no terminal

    Example: politics forget --unused-for 30d --yes --store postgresql://politics@db/app
    """
    if unused_for is not None:
        with register_of(store, servers) as register:
            _remove_old(register, group or "*", unused_for, yes=yes)
        return
    if group is None:
        raise typer.BadParameter("name the group, or say --unused-for", param_hint="GROUP")
    with register_of(store, servers) as register:
        cell = register.shard(group).read(check_name(group))
        if cell is None:
            complain(f"there is no record of {group!r}, so there is nothing to forget{meant(register, group)}")
            raise typer.Exit(1)
        if is_usable(group, cell.data):
            record = decode(group, cell.data)
            if (tick := read_note(record.note)) and tick_lead_ms(tick, wall_ms()):
                _forget_tick(register, group, tick, same_store(store, servers), yes=yes)
            else:
                _retire(register, group, record, yes=yes)
            return
        if not newer:
            reject_newer_format(group, cell.data)
        say(f"the record of {group} cannot be used: {cell.data[:200]!r}")
        if not yes:
            _confirm(f"Replace the record of {group} by a vacant one?", "replace it")
        vacant = forget_record(register, group, newer=newer)
    if vacant is None:
        complain(f"somebody else has replaced the record of {group!r}")
        raise typer.Exit(1)
    say("replaced: a leader that is still there writes its record again, others wait a whole lease")
    if vacant.fence:
        say(f"the next fence is larger than that of the old record, {vacant.fence}")
    else:
        say(
            "no fence was found in it: the next one is larger than those that the next leader has seen, and than its "
            f"wall clock in milliseconds, now about {wall_ms()}",
        )


def _retire(register: Register, group: str, record: Record, *, yes: bool) -> None:
    """Hide a job or worker from monitoring. Exit with status 1 if it is a lock or has a live leader."""
    is_job = read_note(record.note) or read_slot(record.note, 0.0, math.inf)
    if not is_job or lease_left(record, wall_ms() / 1000):
        why = f"{record} holds its lease, so stop its workers first" if is_job else "it is not a job or worker"
        complain(f"the record of {group!r} can be read, and is left as it is: {why}")
        raise typer.Exit(1)
    if not yes:
        _confirm(f"Stop monitoring {group}?", "stop monitoring it")
    retire(register, group, record.fence)
    say(f"retired {group}: `politics status` ignores it unless a worker runs it again")


def _remove_old(register: Register, pattern: str, seconds: float, *, yes: bool) -> None:
    """Remove the locks that nobody has used for so long, and whose names fit the pattern."""
    if with_default_methods(register).remove([]) is None:
        say("nothing to do: this store drops a record by itself, a month after it was last written")
        return
    names = [name for name in register.names() or () if fnmatchcase(name, pattern)]
    old = [each for each in find_removable(register, names) if is_unused(each.record, seconds, wall_ms())]
    locks = f"{len(old):,} {'lock' if len(old) == 1 else 'locks'}"
    if old and not yes:
        say(f"{locks} of {len(names):,} leases unused for that long, such as {old[0].name!r}")
        _confirm("Remove them?", "remove them")
    if max((each.free_at for each in old), default=0.0) > SystemClock().now():
        say("waiting for a lease, since holders that fell silent may still lead")
    if old:
        say(f"removed: {remove(register, old) or 0:,} of {len(names):,} leases")
    elif not yes:  # cron would mail it each time
        say("no lock is that old")


def _forget_tick(register: Register, group: str, tick: Tick, where: str, *, yes: bool) -> None:
    """Order that a group forgets its last tick, which is ahead of our clock. `where` are the options for its store."""
    if wall_ms() < EARLIEST_VALID_CLOCK_MS:
        complain("this machine's clock has not been set since it was started, so it cannot tell which tick is wrong")
        raise typer.Exit(1)
    left = span(tick_lead_ms(tick, wall_ms()) / 1000)
    say(f"the last tick of {group} is {format_instant(tick.passed)}, {left} ahead of this machine's clock")
    if not yes:
        _confirm(f"Is this machine's clock right, and {group} to go on with its next tick?", "let it go on from now")
    give_orders(register, group, {VOID: tick.passed}, scheduled=True)
    say(f"{group} forgets that tick, and goes on with the next one: see `politics status {quote(group)}{where}`")


def _confirm(question: str, otherwise: str) -> None:
    if not sys.stdin.isatty():
        complain(f"say --yes to {otherwise}")
        raise typer.Exit(2)
    try:
        answer = input(f"{question} [y/N]: ")
    except (EOFError, KeyboardInterrupt) as exc:
        out.print()
        raise typer.Exit(1 if isinstance(exc, EOFError) else 130) from exc
    if answer.strip().lower() not in ("y", "yes"):
        raise typer.Exit(1)
