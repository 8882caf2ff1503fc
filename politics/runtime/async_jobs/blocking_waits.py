"""Refuses a blocking wait for a job that needs the caller's own event loop. That wait would never end.

A life cycle's `async_names` says which jobs need its loop. A lease's name there also stands for the leases below it,
such as the entries of a `@jobs.each` job. One async task makes its whole queue count, because the worker's threads may
all be waiting for such tasks. A lambda or a plain decorator hides that a job is async until it has been called once.
"""

import itertools
from typing import TYPE_CHECKING

from election.runtime.greenlets import in_event_loop
from politics.runtime.life_cycle import LifeCycle, started_life_cycles
from politics.runtime.mistakes.second_loop import in_own_loop

if TYPE_CHECKING:
    from politics.runtime.async_jobs.loop_probe import LoopProbe


def name_of_queue(location: str, queue: str) -> str:
    """Return what stands for a queue in `async_names`."""
    return f"{queue!r} in {location}"


def note_async_job(life_cycle: LifeCycle, name: str) -> None:
    """Record that the job of this lease or queue needs the life cycle's event loop."""
    if not _has_async_job(life_cycle, name):
        life_cycle.async_names.add(name)


def check_not_blocking(name: str, remedy: str) -> None:
    """Raise `RuntimeError` if the caller runs in the event loop that the job of this lease or queue needs."""
    if not in_event_loop():
        return
    for life_cycle in started_life_cycles():
        is_its_loop = life_cycle.loop.is_inside(life_cycle) if life_cycle.loop else in_own_loop()
        if is_its_loop and life_cycle.alive and _has_async_job(life_cycle, name):
            raise RuntimeError(f"This call would block the event loop that the job needs. Write `{remedy}`")


def probe_for(life_cycle: LifeCycle, name: str) -> "LoopProbe | None":
    """Return the probe of the event loop that the job of this lease needs, if it needs one."""
    if life_cycle.loop and _has_async_job(life_cycle, name):
        return life_cycle.loop.probe
    return None


def _has_async_job(life_cycle: LifeCycle, name: str) -> bool:
    prefixes = itertools.accumulate(name.split("/"), "{}/{}".format)
    return not life_cycle.async_names.isdisjoint(prefixes)
