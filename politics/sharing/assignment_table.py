"""Which numbered item is assigned to which consumer next, and when it is assigned again. Pure.

Each consumer has a session, and the items that it has in it. They are assigned again if the consumer gives them back,
if it leaves, or if it does not renew its session in time.

After a failover, the items that an earlier leader had assigned are *in doubt*: their consumers may still work on them.
A consumer goes on with an item that it claims. The items that nobody claims are assigned again when all sessions with
the earlier leader have run out. What is free, and what was never assigned, need not wait.

The table knows nothing of slots. It can be used for all work that has numbers.
"""

import enum
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from politics.sharing.progress import WINDOW, Progress

FENCES = 2**20
"""How many fences a leader has for its assignments. Then another leader is elected, since fences must go on growing."""
FIRST_PAUSE, LONGEST_PAUSE = 0.5, 60.0
"""Seconds after which an item whose work has failed is assigned again: the first time, and at most. They double."""

AT_ONCE = 0.05
"""Seconds of work for which a consumer asks at a time, if its items are that quick. It reports within twice that."""


def batch(done: int, seconds: float, most: int) -> int:
    """Return how many items to ask for next, when the last ones took so many seconds."""
    return max(1, min(most, 2 * done, int(done * AT_ONCE / max(seconds, 1e-6))))


def first_fence(leader: int) -> int:
    """Return a number that is below the fences of all assignments of a leader, and above those of its predecessors.

    Args:
        leader: the fence of the leader's lease. With that of today, the result has 61 bits, and fits into the `BIGINT`
            of a database.
    """
    return leader * FENCES


class ItemOutcome(enum.StrEnum):
    """How the work on an item ended, and what happens then."""

    DONE = "done"
    INTERRUPTED = "interrupted"
    """The item is assigned again at once."""
    FAILED = "failed"
    """The item is assigned again after a pause."""
    UNTOUCHED = "untouched"
    """The work has not begun. The item is assigned again at once, and nothing is logged."""


class ItemAssignment(NamedTuple):
    """One item for one consumer. `takeover`: somebody may have begun it before. `data`: what the number stands for."""

    number: int
    fence: int
    takeover: bool
    data: Any = None


class Return(NamedTuple):
    """An item that came back undone. `why`: for people; empty if it had not begun. `again`: it is assigned again."""

    number: int
    why: str
    again: bool


class Free(NamedTuple):
    """When an item that nobody has can be assigned.

    `after`: to all consumers but `failed`. `failed_after`: to the consumer `failed`, whose work on the item has failed.
    """

    after: float
    failed: str = ""
    failed_after: float = 0.0

    def begins(self, consumer: str) -> float:
        """Return when the item can be assigned to this consumer."""
        return self.failed_after if consumer == self.failed else self.after


@dataclass(slots=True)
class Session:
    """The session of one consumer.

    `who`: the host and process of the consumer, for people. `until`: when the session ends if it is not renewed.
    `number`: how many sessions this consumer has asked for. `fences`: the items that it has, each with its fence.
    """

    who: str
    until: float
    number: int = 1
    fences: dict[int, int] = field(default_factory=dict)


class AssignmentTable:
    """Assigns the items from 0 up to `size`, each until it is done.

    Times are seconds on the coordinator's clock. When a message arrives, `now` is read after that.

    Args:
        progress: how far the items are.
        size: the number of items.
        fence: the last fence that was used; at first what `first_fence` returns.
        timeout: seconds after which a session ends that is not renewed; see `session_distrusted`.
        now: a moment after the election of this leader.
        again: whether an item that may have been begun is assigned again. Otherwise it counts as done.
    """

    def __init__(
        self, progress: Progress, *, size: int, fence: int, timeout: float, now: float, again: bool = True
    ) -> None:
        self.size, self.sessions = size, dict[str, Session]()
        self.returns: list[Return] = []
        """The items that came back. The reader of this list clears it."""
        self.fence, self._timeout, self._again = fence, timeout, again
        self._mark, self._done, self._assigned = progress.mark, progress.done, progress.assigned
        self._free: dict[int, Free] = {}
        self._failures: dict[int, int] = {}
        self._in_doubt = dict.fromkeys(set(progress.unfinished()) - set(progress.free), False)
        """The items in doubt, and whether a consumer that did not claim them has said that they are done."""
        self._doubt_ends = now + timeout
        for number in progress.free:
            self._give_back(number, "an earlier leader has ended with it", Free(now))

    @property
    def over(self) -> bool:
        """Whether all items are done."""
        return self._mark >= self.size

    @property
    def in_doubt(self) -> int:
        """How many items are in doubt."""
        return len(self._in_doubt)

    @property
    def spent(self) -> bool:
        """Whether this leader has used all its fences."""
        return self.fence % FENCES == FENCES - 1

    def progress(self, own: str = "") -> Progress:
        """Return how far the items are, for the next leader.

        Args:
            own: the consumer of the leader itself. Its items are free for the next leader, since they end with the
                lease.
        """
        session = self.sessions.get(own)
        return Progress(self._mark, self._assigned, self._done, (*(session.fences if session else ()), *self._free))

    def join(
        self,
        consumer: str,
        who: str,
        claims: Mapping[int, int],
        now: float,
        session_number: int = 1,
        *,
        own: bool = False,
    ) -> list[int]:
        """Give a consumer a new session, which replaces its last one; return which of its claims hold.

        An item that it has claimed keeps its fence.

        Args:
            consumer: its id, the same with each coordinator.
            who: its host and process, for people.
            claims: the items that it has, each with its fence.
            now: the time.
            session_number: how many sessions it has asked for, with this coordinator or another.
            own: whether it is the leader itself, whose session lasts as long as its lease.

        Raises:
            LookupError: the consumer has a later session. So it has given up waiting for this one, and its claims are
                old.
        """
        self.expire(now)
        before = self.sessions.get(consumer)
        if before and before.number > session_number:
            raise LookupError("this consumer has a later session here")
        made = self.sessions[consumer] = Session(who, math.inf if own else now + self._timeout, session_number)
        for number, fence in claims.items():
            if number in self._in_doubt or (before and before.fences.get(number) == fence):
                self._in_doubt.pop(number, None)
                made.fences[number] = fence
        if before:
            for number in before.fences.keys() - made.fences.keys():
                self._give_back(number, f"{who} does not know of it", Free(now))
        return list(made.fences)

    def renew(self, consumer: str, now: float) -> bool:
        """Prolong a session; return False if it has ended."""
        self.expire(now)
        session = self.sessions.get(consumer)
        if session:
            session.until = max(session.until, now + self._timeout)
        return session is not None

    def leave(self, consumer: str, now: float, why: str = "has ended") -> None:
        """End a session at once. Its consumer must have stopped working: its items are assigned again."""
        if session := self.sessions.pop(consumer, None):
            for number in session.fences:
                self._give_back(number, f"{session.who} {why}", Free(now))

    def end(self, consumer: str, number: int, fence: int, outcome: ItemOutcome, now: float) -> None:
        """Take note of how the work on an item ended. It does no harm to call this twice.

        Work that is done counts, even if the session ended before, unless another consumer has the item now. If the
        item is in doubt, another consumer may still claim it. So the work counts when the doubt has ended.
        """
        session = self.sessions.get(consumer)
        held = session is not None and session.fences.get(number) == fence
        if session and held:
            del session.fences[number]
            if outcome is ItemOutcome.FAILED:
                self.fail(number, f"its work failed on {session.who}", now, consumer)
            elif outcome is ItemOutcome.UNTOUCHED:
                self._free[number] = Free(now)
                self.returns.append(Return(number, "", again=True))
            elif outcome is ItemOutcome.INTERRUPTED:
                self._give_back(number, f"its work was interrupted on {session.who}", Free(now))
        if outcome is ItemOutcome.DONE and (held or number in self._free):
            self._finish(number)
        elif outcome is ItemOutcome.DONE and number in self._in_doubt:
            self._in_doubt[number] = True

    def fail(self, number: int, why: str, now: float, consumer: str = "") -> None:
        """Assign an item again after a pause, and to the consumer that has failed after twice that pause.

        The pause doubles with each failure. There is no last try: the next slot begins only when all items are done.
        """
        failures = self._failures[number] = self._failures.get(number, 0) + 1
        pause = min(LONGEST_PAUSE, FIRST_PAUSE * 2 ** min(failures - 1, 30))
        self._give_back(number, why, Free(now + pause, consumer, now + 2 * pause))

    def assign(self, consumer: str, wanted: int, now: float) -> list[ItemAssignment]:
        """Return up to `wanted` items for a consumer.

        Raises:
            LookupError: the consumer has no session, or it has ended.
        """
        self.expire(now)
        if consumer not in self.sessions:
            raise LookupError("no session here, or no longer")
        ready = sorted((number for number in self._free if self._is_ready(number, consumer, now)), reverse=True)
        assignments: list[ItemAssignment] = []
        while len(assignments) < wanted and not self.spent:
            takeover = bool(ready)
            if ready:
                number = ready.pop()
                del self._free[number]
            elif self._assigned < min(self.size, self._mark + WINDOW):
                number = self._assigned
                self._assigned += 1
            else:
                break
            self.fence += 1
            assignments.append(ItemAssignment(number, self.fence, takeover, self._what(number)))
            self.sessions[consumer].fences[number] = self.fence
        return assignments

    def _what(self, number: int) -> Any:
        """Return what the number of an item stands for, if a consumer does not know it."""
        return None

    def _is_ready(self, number: int, consumer: str, now: float) -> bool:
        """Return whether a free item can be assigned to this consumer now."""
        return self._free[number].begins(consumer) <= now and number < self.size

    def expire(self, now: float) -> None:
        """End the sessions that were not renewed in time, and the doubt when its time is over."""
        for consumer in [consumer for consumer, session in self.sessions.items() if session.until <= now]:
            self.leave(consumer, now, "has been silent")
        if self._in_doubt and self._doubt_ends <= now:
            self._end_doubt(sorted(self._in_doubt), now)

    def _end_doubt(self, numbers: Iterable[int], now: float) -> None:
        """Assign items again that nobody has claimed in time, unless somebody has said that they are done."""
        for number in numbers:
            if self._in_doubt.pop(number):
                self._finish(number)
            else:
                self._give_back(number, "an earlier leader dealt it, and nobody has claimed it", Free(now))

    def due(self, now: float) -> float:
        """Return when an item may become free because time passes."""
        times = [session.until for session in self.sessions.values()]
        times += [at for free in self._free.values() for at in (free.after, free.failed_after) if at > now]
        times += [self._doubt_ends] if self._in_doubt else []
        return min(times, default=math.inf)

    def _give_back(self, number: int, why: str, free: Free) -> None:
        self.returns.append(Return(number, why, self._again))
        if self._again:
            self._free[number] = free
        else:
            self._finish(number)

    def _finish(self, number: int) -> None:
        self._free.pop(number, None)
        self._done |= 1 << (number - self._mark)
        passed = (~self._done & (self._done + 1)).bit_length() - 1
        self._mark, self._done = self._mark + passed, self._done >> passed
