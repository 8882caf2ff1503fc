"""A world in which open records are refreshed, as a `Scheduler` does on memcached. The write may land much later."""

import election.cell
from election.record import Record, State
from election.register import Register
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import TTL, DirectRegister
from tests.simulation.world import STANDARD_FAULTS, Fault, World, decode_or_none

REFRESH_FAULTS = (*STANDARD_FAULTS, *["refresh"] * 6, "resign", "stop")
POLL_SECONDS = 0.02


class RefreshWorld(World):
    """A world with the fault `refresh`."""

    refreshes = 0

    def inject(self, fault: Fault) -> None:
        if fault.kind == "refresh":
            self.poll_for_refresh(self.now + fault.seconds + 3 * TTL)
        else:
            super().inject(fault)

    def poll_for_refresh(self, until: float) -> None:
        """Refresh each open record that is seen, either at once or after a delay."""
        data, version = self.store.cells.get("job", (b"", None))
        record = decode_or_none(data)
        if record and record.state is State.OPEN:
            delay = self.rng.choice([0.0, self.rng.uniform(0, 2 * TTL)])
            self.after(delay, self.refresh, record, version)
        if self.now < until:
            self.after(POLL_SECONDS, self.poll_for_refresh, until)

    def refresh(self, record: Record, version: int) -> None:
        before = self.store.cells.get("job")
        with self.as_process(self.processes[0]):
            election.cell.refresh_record(DirectRegister(self.store), "job", record, version)
        if self.store.cells.get("job") != before:
            self.refreshes += 1


def refreshes_any_version(register: Register, name: str, record: Record, _version: int) -> None:
    cell = register.read(name)
    if cell:
        _refresh_record(register, name, record, cell.version)


_refresh_record = election.cell.refresh_record
ANY_VERSION = (election.cell, "refresh_record", refreshes_any_version)

SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [
    ("election with refreshed records", REFRESH_FAULTS, RefreshWorld)
]
CAUGHT = (
    Breakage(
        "refresh",
        "a refresh ignores the version",
        (ANY_VERSION,),
        REFRESH_FAULTS,
        RefreshWorld,
        SHORT_SECONDS,
    ),
)
