"""Makes a store look as if an application had locked one order after another for months."""

from election import Register
from election.register import Swap
from tests.support.overview import leave_locks

_COPIES_PER_CALL = 5000


def age_store(register: Register, count: int, *, days: float = 40.0, name: str = "order-{}") -> list[str]:
    """Copy the record of a lock that was released `days` ago to `count` new names, and return those names."""
    names = [name.format(number) for number in range(count)]
    leave_locks(register, names[:1], ago=days * 86_400)
    original = register.read(names[0])
    assert original
    for start in range(1, count, _COPIES_PER_CALL):
        copies = [Swap(copy, original.data, None) for copy in names[start : start + _COPIES_PER_CALL]]
        for version in register.swap_many(copies):
            assert version is not None, "the name is in use"
            assert not isinstance(version, Exception), version
    return names
