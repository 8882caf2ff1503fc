"""The base class of adapters whose batches overlap on the one connection: see `replies.py`."""

import abc
from collections.abc import Callable, Sequence
from typing import Any

from election.register import Cell, LockClaim, Swap
from election.stores.connections.batches import Kind, Pipelined
from election.stores.connections.combining_register import CombiningRegister, by_request, distinct_names
from election.stores.connections.replies import Steps, finish


class PipeliningRegister(CombiningRegister):
    """An adapter that implements each kind of batch as steps. Only the sender pauses between them."""

    accepts_claims = True
    overlaps = True
    claims_overlap = True
    """Whether two batches of claims may be in flight."""

    # What an adapter implements.

    @abc.abstractmethod
    def _use[T](self, work: Callable[..., T], *args: Any) -> T:
        """Return `work(connection, *args)` under the connection's lock. The connection has `replies`."""

    @abc.abstractmethod
    def _read_steps(self, connection: Any, names: Sequence[str]) -> Steps[list[Cell | None]]:
        """Implement `read_batch`."""

    @abc.abstractmethod
    def _version_steps(self, connection: Any, names: Sequence[str]) -> Steps[list[Any | None]]:
        """Implement `versions_batch`."""

    @abc.abstractmethod
    def _swap_steps(self, connection: Any, swaps: Sequence[Swap], answers: list[Any | None]) -> Steps[None]:
        """Implement `swap_batch`."""

    @abc.abstractmethod
    def _claim_steps(self, connection: Any, claims: Sequence[LockClaim]) -> Steps[list[Cell | None]]:
        """Implement `claim_batch`."""

    def _after_reading(self, names: Sequence[str], cells: list[Cell | None]) -> Steps[list[Cell | None]]:
        """Return the cells that a read or a claim has found. Yield `Pause.UNLOCK` before any further request."""
        yield from ()
        return cells

    def _after_swapping(self, swaps: Sequence[Swap], answers: Sequence[Any | None]) -> Steps[None]:
        """React to the results of swaps. Yield `Pause.UNLOCK` before any further request."""
        yield from ()

    # A batch in its caller's thread.

    def _run[T](self, steps: Callable[..., Steps[T]], *args: Any) -> T:
        return self._use(lambda connection: finish(steps(connection, *args)))

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Read the cells, normally in one round trip."""
        return finish(self._after_reading(names, self._run(self._read_steps, names)))

    def versions_batch(self, names: Sequence[str]) -> list[Any | None]:
        """Read the versions in one round trip."""
        return self._run(self._version_steps, names)

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Any | None]) -> None:
        """Pipeline the first swaps in one round trip."""
        start = len(answers)
        self._run(self._swap_steps, swaps, answers)
        finish(self._after_swapping(swaps, answers[start:]))

    def claim_batch(self, claims: Sequence[LockClaim]) -> list[Cell | None]:
        """Carry out the claims, normally in one round trip."""
        return finish(self._after_reading([claim.name for claim in claims], self._run(self._claim_steps, claims)))

    # A batch of the sender.

    @property
    def _reads(self) -> Kind:
        return Pipelined(self._use, self._pipeline_reads)

    @property
    def _version_reads(self) -> Kind:
        return Pipelined(self._use, self._pipeline_versions)

    @property
    def _swaps(self) -> Kind:
        return Pipelined(self._use, self._pipeline_swaps)

    @property
    def _claims(self) -> Kind:
        return Pipelined(self._use, self._pipeline_claims, self.claims_overlap)

    def _pipeline_reads(self, connection: Any, requests: list[Sequence[str]]) -> Steps[Sequence[Any]]:
        names = distinct_names(requests)
        cells = yield from self._in_parts(self._read_steps, connection, names)
        return by_request(requests, names, (yield from self._after_reading(names, cells)))

    def _pipeline_versions(self, connection: Any, requests: list[Sequence[str]]) -> Steps[Sequence[Any]]:
        names = distinct_names(requests)
        return by_request(requests, names, (yield from self._in_parts(self._version_steps, connection, names)))

    def _in_parts[T](self, read: Callable[..., Steps[list[T]]], connection: Any, names: list[str]) -> Steps[list[T]]:
        found: list[T] = []
        for start in range(0, len(names), self.batch_size):
            found += yield from read(connection, names[start : start + self.batch_size])
        return found

    def _pipeline_swaps(self, connection: Any, swaps: list[Swap]) -> Steps[Sequence[Any]]:
        answers: list[Any | None] = []
        while len(answers) < len(swaps):
            yield from self._swap_steps(connection, swaps[len(answers) :], answers)
        yield from self._after_swapping(swaps, answers)
        return answers

    def _pipeline_claims(self, connection: Any, claims: list[LockClaim]) -> Steps[Sequence[Any]]:
        cells = yield from self._claim_steps(connection, claims)
        return (yield from self._after_reading([claim.name for claim in claims], cells))
