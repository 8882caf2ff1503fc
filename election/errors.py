"""The errors of an election; `ElectionError` is the root of all."""

from typing import TYPE_CHECKING

from election._compat import RENAMED
from election.runtime.lazy_imports import lazy_getattr


class ElectionError(Exception):
    """The root of all errors that `election` raises on purpose."""


class BadPolicy(ElectionError, ValueError):
    """A name or a time cannot work. The message names it, and says what would."""


class BadStoreURL(ElectionError, ValueError):
    """A store URL cannot be parsed. The message names it, and shows URLs that can."""


class BadRecord(ElectionError):
    """A cell holds something that is not a lease. It is never taken for a free one; `politics forget` replaces it."""


class StoreUnavailable(ElectionError):
    """The store did not answer. Whether the write that was under way has landed is unknown.

    `permanent`: waiting will not help, for example if this user may not write the file.
    An error of the network never is permanent.
    """

    def __init__(self, message: str, *, permanent: bool = False) -> None:
        super().__init__(message)
        self.permanent = permanent


class StoreUnusable(ElectionError):
    """The store could not be used at the start, and waiting would not have helped. The message says why.

    Somebody has just started the program and made a mistake. The same trouble later counts as an outage: the store has
    worked before, and somebody may be about to mend it.
    """


class LeadershipLost(ElectionError):
    """Leadership can no longer be proven, or the holder was asked to stop. The message says which."""


class NotElected(ElectionError):
    """The campaign ended, by its timeout or because it was told to stop, before this candidate led."""


class StaleFence(ElectionError):
    """An effect was refused: its fence is smaller than the largest one seen, so there is a later leader."""

    def __init__(self, name: str, fence: int, largest: int) -> None:
        super().__init__(f"{name}: fence {fence} is refused, {largest} has been here")
        self.name, self.fence, self.largest = name, fence, largest

    def __reduce__(self) -> tuple[type["StaleFence"], tuple[str, int, int]]:
        return StaleFence, (self.name, self.fence, self.largest)


if TYPE_CHECKING:
    BadAddress = BadStoreURL
else:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
