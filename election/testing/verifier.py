"""`Verifier`: checks that terms never overlap and that fencing tokens increase."""

import bisect
import itertools
from collections.abc import Iterable
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Claim:
    """A claim to have led from `since` to `until`, in seconds on a clock that all claims share."""

    since: float
    until: float
    fence: int
    who: str = ""

    def __str__(self) -> str:
        """Format the claim as a log line that `parse` can read."""
        return f"{self.since!r} {self.until!r} {self.fence} {self.who}"

    @classmethod
    def parse(cls, line: str) -> "Claim":
        """Parse a line produced by `str(claim)`."""
        since, until, fence, *who = line.split(maxsplit=3)
        return cls(float(since), float(until), int(fence), "".join(who).strip())


class Verifier:
    """Checks leadership claims for overlapping terms and non-increasing fencing tokens.

    Claims may arrive in any order. Claims with the same token are merged into one term.
    """

    def __init__(self) -> None:
        self._terms: dict[int, Claim] = {}
        self._fences: list[int] = []

    @property
    def terms(self) -> list[Claim]:
        """The terms so far, ordered by fencing token and therefore by time."""
        return [self._terms[fence] for fence in self._fences]

    def claim(self, claim: Claim) -> None:
        """Record a claim.

        Raises:
            AssertionError: it overlaps another term, reuses another leader's token, or its token is out of order.
        """
        known = self._terms.get(claim.fence)
        if known is None:
            bisect.insort(self._fences, claim.fence)
        else:
            assert known.who == claim.who, f"two leaders with one fence: {known} and {claim}"
            claim = replace(known, since=min(known.since, claim.since), until=max(known.until, claim.until))
        self._terms[claim.fence] = claim
        index = bisect.bisect_left(self._fences, claim.fence)
        with_neighbours = self._fences[max(0, index - 1) : index + 2]
        for earlier, later in itertools.pairwise(with_neighbours):
            self._compare(self._terms[earlier], self._terms[later])

    def _compare(self, earlier: Claim, later: Claim) -> None:
        assert earlier.until <= later.since, f"two leaders at one time, or a fence that shrinks: {earlier} and {later}"

    def end(self, fence: int, at: float) -> None:
        """Record that the term with this token ended at `at`, earlier than claimed."""
        if fence in self._terms:
            self._terms[fence] = replace(self._terms[fence], until=min(at, self._terms[fence].until))

    def read(self, lines: Iterable[str]) -> None:
        """Record the claims in a log, one per line.

        Raises:
            AssertionError: as `claim`.
        """
        for line in lines:
            self.claim(Claim.parse(line))
