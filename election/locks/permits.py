"""The order in which an acquisition tries a semaphore's permits."""

from collections.abc import Callable, Iterator, Sequence

from election.runtime.randomness import own_random


def permits_to_try(leases: Sequence[str], is_ours: Callable[[str], bool], first: str | None = None) -> Iterator[str]:
    """Yield the leases in random order, so that processes that start together do not all contend for the same one.

    Those that this process holds come last, and `first` before all others. The shuffle is lazy, because the first lease
    is usually free.
    """
    remaining = list(leases)
    if first is not None:
        remaining.remove(first)
        yield first
    ours = []
    while remaining:
        index = own_random.randrange(len(remaining))
        lease = remaining[index]
        remaining[index] = remaining[-1]
        remaining.pop()
        if is_ours(lease):
            ours.append(lease)
        else:
            yield lease
    yield from ours
