"""A table for items that are not all known yet, whose results are used before they count as done, and that may fail.

Nobody knows whether work has failed because of its item or because of its process. So an item is tried several times,
with pauses, and then set aside: it counts as done. In a plain loop each try costs a process, and one bad item must not
end them all. So only one of the loops that were there tries an item that has ended another one, and not the last of
them. Loops that begin later, in processes that were started again, try it as often as it may be tried. Pure.
"""

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from politics.sharing.assignment_table import FIRST_PAUSE, LONGEST_PAUSE, AssignmentTable, Free, ItemAssignment
from politics.sharing.feeds.attempts import ATTEMPTS, MOST_ASIDE, AttemptState, ItemAttempts
from politics.sharing.progress import WINDOW, Progress

ACCEPTED = Free(math.inf, "", math.inf)
"""The work on the item has ended, and what came of it is being used or written down."""


class GrowingTable(AssignmentTable):
    """Assigns the items that are known so far. See `AssignmentTable` for the arguments that are not here.

    Args:
        trials: the items whose work had failed before.
        attempts: how often an item is tried.
        near: the items in doubt that were with the process of the earlier feeder.
        near_timeout: seconds after which these are assigned again if nobody claims them.
    """

    more = True
    """Whether the source may have more items than `size`."""

    def __init__(
        self,
        progress: Progress,
        *,
        size: int,
        fence: int,
        timeout: float,
        now: float,
        trials: Iterable[ItemAttempts] = (),
        attempts: int = ATTEMPTS,
        near: Iterable[int] = (),
        near_timeout: float = 0.0,
    ) -> None:
        super().__init__(progress, size=size, fence=fence, timeout=timeout, now=now)
        self.trials = {trial.number: trial for trial in trials}
        self.deaths: list[tuple[int, str]] = []
        """The items that each were the only one of a worker that died, and its host and process. `tried` takes one."""
        self.data: dict[int, tuple[Any, int]] = {}
        """What is in the items that are not done, each with its size."""
        self._attempts, self._repeated = attempts, set[int]()
        self._near, self._near_ends = {*near}, now + near_timeout
        self._began = dict[str, float]()  # when each loop began that has had no other feeder
        self._alone = set[int]()  # dealt one by one, since a worker has died with several of them
        self._failed_at = dict.fromkeys(self.trials, now)
        for number, trial in self.trials.items():
            if trial.state is AttemptState.AGAIN:
                self.reopen(number, in_doubt=True)
            elif trial.state is AttemptState.ASIDE and not self.is_done(number) and number < progress.assigned:
                self._in_doubt.pop(number, None)  # the feeder ended before the record of the feed said that
                self._finish(number)
            elif number in self._free:
                self._free[number] = Free(now + self._pause(trial))
        # How many items were done when an item first failed, as far as we know.
        self._worked_before = dict.fromkeys(self.trials, self._worked())

    @property
    def over(self) -> bool:
        """Whether all items are done, and there are no more."""
        return not self.more and self.all_done

    @property
    def all_done(self) -> bool:
        """Whether all items are done that are known so far."""
        return self._mark >= self.size and not self._repeated

    @property
    def aside(self) -> int:
        """How many items are set aside."""
        return sum(trial.state is AttemptState.ASIDE for trial in self.trials.values())

    def progress(self, own: str = "") -> Progress:
        """See `AssignmentTable.progress`. What is dealt again counts as done."""
        progress = super().progress(own)
        return replace(progress, free=tuple(number for number in progress.free if number not in self._repeated))

    def is_done(self, number: int) -> bool:
        """Return whether nobody needs the item any more."""
        done = number < self._mark or bool(self._done >> (number - self._mark) & 1)
        return done and number not in self._repeated

    def grow(self, ahead: int) -> bool:
        """Add one item. Return False if `ahead` items wait already, or if the record has no room for another one."""
        if self.size - self._assigned >= ahead or self.size - self._mark >= WINDOW:
            return False
        self.size += 1
        return True

    @property
    def are_free(self) -> bool:
        """Whether nobody has any of the items that an earlier feeder dealt."""
        held = {number for session in self.sessions.values() for number in session.fences}
        held |= {number for number, free in self._free.items() if free == ACCEPTED}
        return self._in_doubt.keys() | held <= self._repeated

    def number_anew(self) -> dict[int, ItemAttempts] | None:
        """Let all items that are not done get new numbers, and count the old ones as done, if all `are_free`.

        Return what is known of these.
        """
        if not self.are_free:
            return None
        left = sorted(self._free.keys() - self._repeated)
        for number in left:
            self._finish(number)
        self.size = self._mark
        return {number: self.trials.pop(number) for number in left if number in self.trials}

    def began(self, consumer: str, now: float) -> None:
        """Take note that a loop has joined that has had no other feeder."""
        self._began.setdefault(consumer, now)

    def assign(self, consumer: str, wanted: int, now: float) -> list[ItemAssignment]:
        """See `AssignmentTable.assign`. Nobody gets more than an equal share of the items that are there."""
        there = len(self._free) + max(0, self.size - self._assigned)
        share = min(wanted, -(-there // max(1, len(self.sessions))))
        alone = any(number in self._free and self._is_ready(number, consumer, now) for number in self._alone)
        return super().assign(consumer, min(share, 1) if alone else share, now)

    def accept(self, consumer: str, number: int, fence: int) -> bool:
        """Reserve an item whose result is to be used; return False if the work does not count, as in `end`.

        Nobody gets the item until you call `end`, `fail` or `settle`. A result that is reported again changes nothing.
        """
        session = self.sessions.get(consumer)
        if session and session.fences.get(number) == fence:
            del session.fences[number]
        elif self._free.get(number, ACCEPTED) == ACCEPTED:
            return False
        self._free[number] = ACCEPTED
        return True

    def leave(self, consumer: str, now: float, why: str = "has ended") -> None:
        """See `AssignmentTable.leave`. If the consumer had one item, it may have died of it. If it had several, they
        go alone."""
        session = self.sessions.get(consumer)
        super().leave(consumer, now, why)
        self._began.pop(consumer, None)
        self._suspect([*session.fences] if session else [], f"{session.who if session else ''}")

    def expire(self, now: float) -> None:
        """See `AssignmentTable.expire`. The doubt ends earlier for what was with the process of the earlier feeder."""
        super().expire(now)
        if self._near and self._near_ends <= now:
            self._end_doubt(sorted(self._near & self._in_doubt.keys()), now)
            self._near = set()

    def _end_doubt(self, numbers: Iterable[int], now: float) -> None:
        """See `AssignmentTable._end_doubt`. Items are dealt in their order, so a worker may have died of the first
        one."""
        numbers = [*numbers]
        super()._end_doubt(numbers, now)
        self._suspect([number for number in numbers if number in self._free], "", first=True)

    def tried(self, number: int, consumer: str, who: str, error: str, position: object, skip: int = 0) -> ItemAttempts:
        """Return what is known of an accepted item after one more failure. This changes nothing: see `settle`."""
        before = self.trials.get(number, ItemAttempts(number, position, skip=skip))
        attempts = before.attempts + 1
        last = attempts >= self._attempts and self.aside < MOST_ASIDE and self._is_its_fault(number)
        state = AttemptState.ASIDE if last else before.state
        return replace(before, attempts=attempts, who=who, consumer=consumer, error=error, state=state)

    def _is_its_fault(self, number: int) -> bool:
        """Return whether others were done since an item first failed, or all that are left fail.

        Otherwise what all need may be away, such as a database that is restarted.
        """
        left = self.size - self._mark - self._done.bit_count()
        done = self._worked() > self._worked_before.get(number, -1)
        return done or left <= sum(not self.is_done(each) for each in self.trials)

    def _worked(self) -> int:
        return self._mark + self._done.bit_count() - self.aside

    def settle(self, trial: ItemAttempts, now: float) -> None:
        """Take note of a trial that was written down: set the item aside, or let it be dealt again after a pause."""
        self._worked_before.setdefault(trial.number, self._worked())
        self.trials[trial.number], self._failed_at[trial.number] = trial, now
        if trial.state is AttemptState.ASIDE:
            self._finish(trial.number)
        else:
            pause = self._pause(trial)
            self._free[trial.number] = Free(now + pause, trial.consumer, now + 2 * pause)

    def hopeless(self, now: float) -> list[ItemAttempts]:
        """Reserve the items that no loop here may try, if no other loop has come for a whole session, and return them.

        They are to be set aside.
        """
        if not self.sessions or self.aside >= MOST_ASIDE:
            return []
        found = [
            trial
            for number, trial in self.trials.items()
            if self._free.get(number, ACCEPTED) != ACCEPTED
            and self._failed_at[number] + self._timeout <= now
            and not any(self._may_try(consumer, trial) for consumer in self.sessions)
        ]
        self._free |= {trial.number: ACCEPTED for trial in found}
        return [replace(trial, state=AttemptState.ASIDE) for trial in found]

    def due(self, now: float) -> float:
        """See `AssignmentTable.due`."""
        waits = [self._failed_at[number] + self._timeout for number in self.trials if number in self._free]
        waits += [self._near_ends] if self._near else []
        return min([super().due(now), *(at for at in waits if at > now)])

    def reopen(self, number: int, *, in_doubt: bool = False) -> None:
        """Let an item that counts as done be dealt again when it was read. `in_doubt`: somebody may work on it."""
        self._repeated.add(number)
        if in_doubt:
            self._in_doubt[number] = False
        else:
            self._free[number] = Free(-math.inf)

    def _what(self, number: int) -> Any:
        return self.data.get(number, (None, 0))[0]

    def _is_ready(self, number: int, consumer: str, now: float) -> bool:
        trial = self.trials.get(number)
        ready = super()._is_ready(number, consumer, now) and (number in self.data or number not in self._repeated)
        return ready and (trial is None or self._may_try(consumer, trial))

    def _may_try(self, consumer: str, trial: ItemAttempts) -> bool:
        """Return whether a loop may try an item that has failed."""
        if not trial.consumer or trial.consumer in self.sessions:
            return True  # a process has died, maybe for another reason; or the error has ended no loop
        is_new = self._began.get(consumer, -math.inf) >= self._failed_at[trial.number]
        return is_new or (trial.attempts < 2 and len(self.sessions) > 1)

    def _suspect(self, numbers: list[int], who: str, *, first: bool = False) -> None:
        """Deal these items one by one, since their workers have died, maybe of one of them."""
        self._alone.update(numbers)
        if len(numbers) == 1 or (first and numbers):
            self._free[numbers[0]] = ACCEPTED
            self.deaths.append((numbers[0], who))

    def _finish(self, number: int) -> None:
        self._alone.discard(number)
        if number in self._repeated:
            self._repeated.discard(number)
            self._in_doubt.pop(number, None)
            self._free.pop(number, None)
        else:
            super()._finish(number)

    def _pause(self, trial: ItemAttempts) -> float:
        """Return for how many seconds nobody gets an item that has failed. The first death counts for nothing."""
        failures = trial.attempts - (not trial.consumer)
        return min(LONGEST_PAUSE, FIRST_PAUSE * 2 ** min(failures - 1, 30)) if failures > 0 else 0.0
