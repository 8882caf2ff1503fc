"""A resignation that is delayed past the leader's deadline."""

from typing import Any

from election import Candidate, LeasePolicy
from election.stores.memory import MemoryRegister


class Clock:
    time = 0.0

    def now(self) -> float:
        return self.time

    def wait(self, event: object, seconds: float) -> bool:
        raise AssertionError("unexpected wait")


class PausingStore(MemoryRegister):
    """A store that runs a callback after the next failed swap, as if the caller had been paused."""

    def __init__(self) -> None:
        super().__init__()
        self.lossless = True
        self.meanwhile: Any = None

    def lose(self) -> None:
        self._cells.clear()
        self.lossless = False

    def remembers(self, seconds: float) -> bool:
        return self.lossless

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        version = super().swap(name, data, expected)
        if version is None and self.meanwhile is not None:
            meanwhile, self.meanwhile = self.meanwhile, None
            meanwhile()
        return version


def test_paused_resignation_does_not_free_a_later_leaders_lease() -> None:
    store, clock, policy = PausingStore(), Clock(), LeasePolicy(ttl=10)

    def candidate() -> Candidate:
        return Candidate(store, "group", policy, clock=clock, renew_with=lambda _register, _term: None)

    first = candidate().attempt()
    assert first is not None
    second, third, fourth = candidate(), candidate(), candidate()
    terms = []

    def meanwhile() -> None:
        # While the first leader is paused, the second is elected after a full TTL and also loses its record.
        assert second.attempt() is None
        clock.time += 11
        terms.append(second.attempt())
        store.lose()
        assert third.attempt() is None

    store.lose()
    store.meanwhile = meanwhile
    first.resign()
    assert terms[0] is not None
    assert terms[0].valid
    assert fourth.attempt() is None
