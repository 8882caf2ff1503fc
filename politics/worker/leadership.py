"""What `is_leader` and `leader()` share between workers and schedulers."""

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from election import Candidate, Register, look
from election.candidate import Leader
from election.clock import Clock, wall_ms
from election.locks.rules import seems_held
from election.record import State
from election.rules import View

T = TypeVar("T")


class ShadowableProperty(Generic[T]):
    """A computed attribute that an assignment replaces, because applications may already use its name."""

    def __init__(self, compute: Callable[[Any], T]) -> None:
        self._compute = compute
        self.__doc__ = compute.__doc__

    def __get__(self, instance: object, owner: type | None = None) -> T:
        return self if instance is None else self._compute(instance)  # type: ignore[return-value]


def read_leader(register: Register, name: str, candidate: Candidate | None, clock: Clock) -> Leader | None:
    """Read the lease `name` and return its holder, or None if it is free or has expired.

    One read cannot show that a holder has stopped renewing. A running `candidate` knows how long the record has been
    unchanged. Without one, the record's age is estimated from wall clocks.

    Raises:
        StoreUnavailable, BadRecord: as for `look`.
    """
    record = look(register, name)
    if record is None or record.state is not State.HELD:
        return None
    if candidate:
        view = candidate.view
        has_changed = not view.record or view.record.key != record.key
        alive = has_changed or clock.now() < view.free_at(candidate.policy)
    else:
        alive = seems_held(View(), View(record), wall_ms())
    if not alive:
        return None
    return Leader(record.holder, record.host, record.pid, record.fence, record.note)
