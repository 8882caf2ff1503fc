"""An adapter for the simulated store with the library's own combiner on top. Its batches of swaps often fail."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from election import StoreUnavailable
from election.register import Cell, Swap
from election.request_queue import RequestQueue
from election.runtime.forks import ProcessLocal
from election.stores.connections.combiner import Combiner
from election.stores.connections.combining_register import CombiningRegister
from tests.simulation.store import TTL, Store
from tests.simulation.threads import Event, Process
from tests.simulation.witness import WitnessLink

if TYPE_CHECKING:
    from tests.simulation.crowds import CrowdWorld

FAILING_SHARE = 0.4
"""The share of the sender's batches of swaps that fail, even while no fault is active."""
FATES = ("confirmed", "lost", "unconfirmed", "unconfirmed", "late", "after the next read", "after the next read")
"""What may become of each swap in such a batch."""
STALL_SECONDS = 0.4 * TTL

Version = tuple[str, int]
"""The store's generation, and its counter."""


class CombiningLink(CombiningRegister):
    """One process's connection. Half of them have a fingerprint, and the others rely on `remembers`."""

    world: "CrowdWorld"

    def __init__(self, process: Process) -> None:
        self.world = process.world
        self._combiner = ProcessLocal(partial(Combiner, self.batch_size, RequestQueue()))
        self._wire = WitnessLink(process)
        self._has_fingerprint = process.pid % 2 == 0
        self._held_back: dict[str, Swap] = {}
        """By name, the swaps that land just after this process has next read their cell."""

    def identity(self) -> str:
        return "simulated"

    def generation(self, version: Version) -> str:
        return version[0]

    # Reads.

    def read(self, name: str) -> Cell | None:
        """Read through the combiner, and check that the answer is no older than this call."""
        at_call = _read(self.world.store, name)
        cell = super().read(name)
        self.world.verify_fresh(at_call, cell)
        return cell

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        self.world.seen["shared read"] += len(names) > 1
        overtaken = [self._held_back.pop(name) for name in names if name in self._held_back]

        def work(store: Store) -> list[Cell | None]:
            cells = [_read(store, name) for name in names]
            for swap in overtaken:
                self._land_late(swap)
            return cells

        cells = self._wire._request(work)
        if overtaken:
            self._stall_sometimes()
        return cells

    def versions_batch(self, names: Sequence[str]) -> list[Version | None]:
        return [cell and cell.version for cell in self.read_batch(names)]

    # Swaps.

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Any]) -> None:
        if self._is_sender() and self.world.rng.random() < FAILING_SHARE:
            answers += self._wire._request(lambda _store: [self._meet_fate(swap) for swap in swaps])
            self._stall_sometimes()
        else:
            answers += self._wire._request(lambda _store: [self._land(swap) for swap in swaps])

    def _meet_fate(self, swap: Swap) -> Version | StoreUnavailable | None:
        world = self.world
        match world.rng.choice(FATES):
            case "confirmed":
                return self._land(swap)
            case "unconfirmed":
                world.seen["unconfirmed landing"] += self._land(swap) is not None
            case "late":
                world.after(world.rng.choice([0.02, 0.5, 2.0]) * world.rng.random() * TTL, self._land_late, swap)
            case "after the next read":
                self._held_back[swap.name] = swap
        return StoreUnavailable("simulated: another swap has failed the batch")

    def _land(self, swap: Swap) -> Version | None:
        store = self.world.store
        generation, expected = swap.expected or (store.generation, None)
        if generation != store.generation:
            return None
        counter = store.swap(swap.name, swap.data, expected)
        if counter is None:
            return None
        self.world.verify_orders(swap)
        return generation, counter

    def _land_late(self, swap: Swap) -> None:
        self.world.seen["late landing"] += self._land(swap) is not None

    # Questions about the whole store.

    def _remembers_alone(self, seconds: float) -> bool:
        self.world.seen["remembers by the sender"] += self._is_sender()
        return self._ask(partial(self._wire.remembers, seconds))

    def loss_fingerprint(self) -> tuple[str, float] | None:
        if not self._has_fingerprint:
            return None
        return self._share_answer(self._fingerprint_alone)

    def _fingerprint_alone(self) -> tuple[str, float]:
        self.world.seen["fingerprint by the sender"] += self._is_sender()
        return self._ask(self._wire.loss_fingerprint)

    def _ask(self, question: Callable[[], Any]) -> Any:
        answer = question()
        if self.world.outdate_answer():
            Event().wait(STALL_SECONDS)
        return answer

    def _is_sender(self) -> bool:
        return self.world.current_thread().name == "election-sender"

    def _stall_sometimes(self) -> None:
        """Delay a response for long enough that other processes act in the meantime."""
        if self.world.rng.random() < 0.3:
            Event().wait(STALL_SECONDS)


def _read(store: Store, name: str) -> Cell | None:
    if name not in store.cells:
        return None
    data, counter = store.cells[name]
    return Cell(data, (store.generation, counter))
