"""Records the calls of concurrent clients that read and swap a few cells."""

import contextlib
import dataclasses
import random
import threading
import time
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from election import Register, StoreUnavailable, open_register
from tests.contract.linearizability import NEVER, Operation, Read, Span, Swap, find_violation
from tests.support.waiting import until

ERROR_PAUSE_SECONDS = 0.1
"""A client's pause after an error, so that an outage does not flood the history."""

CALL_INTERVAL_SECONDS = 0.002
"""The pause between the calls of an open-ended client, which keeps its history short."""


@dataclass
class Observation:
    """A cell's version and data as a client saw them, and when that call started."""

    version: Any
    data: bytes | None
    since: float


class Recorder:
    """Runs one thread per client and checks the recorded history. Threads may share a register.

    A `weak` store may reject a swap because of a concurrent swap, even if that one fails too.
    """

    def __init__(self, names: Sequence[str], weak: bool = False) -> None:
        self.names, self.weak = names, weak
        self.error: list[BaseException] = []
        self._seen: list[tuple[str, Register, Operation, float]] = []
        self._failures: list[tuple[Register, Span]] = []
        self._losses: list[Span] = []
        self._faults: list[Span] = []
        self._over = threading.Event()
        self._mark = uuid.uuid4().hex  # makes the data unique in a proxy's traffic

    def run(self, registers: Sequence[Register], seed: int = 0, calls: int = 60) -> None:
        """Make `calls` calls on each register, concurrently."""
        with self.running(registers, seed, calls):
            pass

    @contextlib.contextmanager
    def running(self, registers: Sequence[Register], seed: int = 0, calls: int | None = None) -> Iterator[None]:
        """Run the clients in the background, for `calls` calls or until the block exits. Then read every cell."""
        threads = [
            threading.Thread(
                target=self._client, args=(f"{number}", register, random.Random(seed * 100 + number), calls)
            )
            for number, register in enumerate(registers)
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            if calls is None:
                self._over.set()
            for thread in threads:
                thread.join()
        assert not self.error, self.error
        for name in self.names:
            until(lambda: self._read("end", registers[0], name), "the final read")  # noqa: B023

    @contextlib.contextmanager
    def clients(self, url: str, own: int, shared: int, seed: int = 0) -> Iterator[None]:
        """Run `own` threads with a dedicated register, and `shared` threads that share one, during the block."""
        with contextlib.ExitStack() as stack:
            made = [stack.enter_context(contextlib.closing(open_register(url))) for _ in range(own + 1)]
            with self.running(made[:own] + made[own:] * shared, seed):
                yield

    def more(self, calls: int = 20) -> None:
        """Wait for `calls` more responses, or for a client to crash."""
        end = self.answered + calls
        until(lambda: self.answered >= end or self.error, f"{calls} more calls")

    def wait_for_failure(self) -> None:
        """Wait for one more call to fail."""
        before = len(self._failures)
        until(lambda: len(self._failures) > before or self.error, "a failed call")

    def until_unknown(self, swaps: int) -> None:
        """Wait until `swaps` swaps have an unknown outcome."""
        until(lambda: self.unknown >= swaps or self.error, f"{swaps} swaps with an unknown outcome")

    @property
    def written(self) -> list[bytes]:
        """The unique data of every attempted swap."""
        return [each.data for _, _, each, _ in self._seen if isinstance(each, Swap)]

    @property
    def answered(self) -> int:
        return len(self._seen) - self.unknown

    @property
    def unknown(self) -> int:
        """The number of swaps with an unknown outcome."""
        return sum(isinstance(each, Swap) and each.won is None for _, _, each, _ in tuple(self._seen))

    @contextlib.contextmanager
    def fault(self, *, loses: bool = False) -> Iterator[None]:
        """Mark a period in which versions may be invalidated and, if `loses`, cells may be lost."""
        since = time.monotonic()
        yield
        span = (since, time.monotonic())
        self._faults.append(span)
        if loses:
            self._losses.append(span)

    def histories(self) -> dict[str, list[Operation]]:
        """Return the operations on each cell."""
        found: dict[str, list[Operation]] = {name: [] for name in self.names}
        for name, register, each, since in self._seen:
            if isinstance(each, Swap) and each.won is False and each.expected is not None:
                spans = [span for one, span in self._failures if one is register] + self._faults
                excused = any(a <= each.returned and b >= since for a, b in spans)
                if self.weak and not excused:
                    rivals = [rival for cell, _, rival, _ in self._seen if cell == name and isinstance(rival, Swap)]
                    excused = any(
                        rival.who != each.who and rival.invoked <= each.returned and rival.returned >= each.invoked
                        for rival in rivals
                    )
                each = dataclasses.replace(each, excused=excused)
            found[name].append(each)
        return found

    def violations(self) -> list[str]:
        """Return an explanation for each cell whose history is not linearizable."""
        found = [find_violation(history, self._losses) for history in self.histories().values()]
        return [each for each in found if each]

    def _client(self, who: str, register: Register, rng: random.Random, calls: int | None) -> None:
        try:
            known: dict[str, list[Observation]] = {name: [] for name in self.names}
            number = 0
            while number != calls and not self._over.is_set():
                number += 1
                if calls is None:
                    self._over.wait(CALL_INTERVAL_SECONDS)
                name = rng.choice(self.names)
                mine = known[name]
                if not mine or rng.random() < 0.35:
                    seen = self._read(who, register, name)
                    mine += [seen] if seen else []
                else:
                    # Occasionally use a stale version.
                    expected = mine[-1] if rng.random() < 0.9 else rng.choice(mine)
                    mine += self._swap(who, register, name, f"<{who}.{number}.{self._mark}>".encode(), expected)
                    if mine[-1] is expected:
                        known[name] = []  # rejected or unknown, so read again first
        except BaseException as exc:  # noqa: BLE001 - reported by `running`
            self.error.append(exc)

    def _read(self, who: str, register: Register, name: str) -> Observation | None:
        begun = time.monotonic()
        try:
            cell = register.read(name)
        except StoreUnavailable:
            self._failed(register, begun)
            return None
        data = cell.data if cell else None
        self._note(name, register, Read(who, begun, time.monotonic(), data))
        return Observation(cell.version if cell else None, data, begun)

    def _swap(self, who: str, register: Register, name: str, data: bytes, known: Observation) -> list[Observation]:
        begun = time.monotonic()
        try:
            version = register.swap(name, data, known.version)
        except StoreUnavailable:
            self._failed(register, begun)
            self._note(name, register, Swap(who, begun, NEVER, known.data, data, None))
            return []
        won = version is not None
        self._note(name, register, Swap(who, begun, time.monotonic(), known.data, data, won), known.since)
        return [Observation(version, data, begun)] if won else []

    def _note(self, name: str, register: Register, operation: Operation, since: float = 0.0) -> None:
        self._seen.append((name, register, operation, since))

    def _failed(self, register: Register, begun: float) -> None:
        self._failures.append((register, (begun, time.monotonic())))
        self._over.wait(ERROR_PAUSE_SECONDS)
