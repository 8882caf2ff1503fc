"""A scheduled `TokenWorker` that logs a `tick` entry for each tick event. It takes the arguments of `token_worker`.

The `clock` option names a file that holds a wall clock offset in milliseconds. A test can change it at any time.
"""

from pathlib import Path
from typing import Any

from election import Event
from election.clock import wall_ms
from election.events import EventKind
from politics.worker import agenda
from politics.worker.cron import agenda as tick_agenda
from tests.support.programs.token_worker import Diarist, Diary, main

TICK_EVENTS = {
    EventKind.SLOT_STARTED, EventKind.SLOT_DONE, EventKind.SLOT_FAILED, EventKind.SLOT_INTERRUPTED,
    EventKind.SLOTS_SKIPPED,
}  # fmt: skip


class Ticker(Diarist):
    def __init__(self, diary: Diary, name: str, *, clock: str = "", **options: Any) -> None:
        if clock:
            agenda.wall_ms = lambda: wall_ms() + int(Path(clock).read_text())
            tick_agenda.CLOCK_CHECK_SECONDS = 0.1  # notice a clock change sooner
        super().__init__(diary, name, **options)

    def on_event(self, event: Event) -> None:
        if event.kind in TICK_EVENTS:
            fields = event.fields
            self.write("tick", kind=fields.pop("event"), **fields)


if __name__ == "__main__":
    main(Ticker)
