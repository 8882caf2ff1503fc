"""When a worker makes way for others, and for how long. Pure.

A fault may be local: a full disk, a broken installation, a closed terminal. So a worker on which the job fails releases
the lease, and lets standbys go first. It only ever waits, so a lone worker keeps running. `priority.py` has the rules
for `leader_priority`.

`Yielding` decides for a `TokenWorker`. Other kinds of worker share `Health` and the functions at the end.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from election.lease import LeasePolicy
from election.observation import Observation
from election.record import Record, State
from election.values.durations import backoff
from politics.worker.record.failures import read_failures, read_success
from politics.worker.record.slots import read_note
from politics.worker.turn_taking.priority import Standing, takeover_delay

FAILURES_BEFORE_YIELDING = 3
"""A leader yields to other workers after this many consecutive failures."""
MAX_RETRY_PAUSE_SECONDS = 60.0
"""The longest backoff after a failure that will be rerun. Shorter iterations shorten it."""
FORGIVEN_HEAD_START_POLLS = 2
"""Long enough for a worker that has never failed to go first, and shorter than any `failure_backoff`."""

MAX_SLOTS_WITHOUT_YIELDING = 10
"""A worker yields once after this many consecutive slots, even if it knows of no other worker."""


@dataclass(frozen=True, slots=True)
class Health:
    """How a job has fared recently in this process.

    Args:
        failures: the number of consecutive failed runs.
        will_rerun: whether this term's last run failed and was left for the next leader to rerun.
        hook_error: how `on_elected` failed in this term, if it did.
        hook_failures: the number of consecutive terms in which it failed.
        is_forgiven: whether the job has succeeded on another worker since the last failure here. `failures` stays, so
            a host that is still broken hands over after a single failure.
    """

    failures: int = 0
    will_rerun: bool = False
    hook_error: str = ""
    hook_failures: int = 0
    is_forgiven: bool = False

    @property
    def penalty(self) -> int:
        """The failures that count against this worker. One `on_elected` that raises counts as enough to yield."""
        if self.hook_error:  # while no run is due, only `hook_failures` makes the backoff grow
            return max(self.failures, FAILURES_BEFORE_YIELDING - 1 + self.hook_failures)
        return self.failures

    def after_poll(self, record: Record | None, me: str) -> "Health":
        """Return the health after the candidate `me` has read `record`."""
        if self.penalty and not self.is_forgiven and record and record.holder != me and _last_run_succeeded(record):
            return replace(self, is_forgiven=True)
        return self

    def shorten(self, head_start: float, poll: float) -> float:
        """Return the head start that failures have earned, or a brief one once they are forgiven."""
        return min(head_start, FORGIVEN_HEAD_START_POLLS * poll) if self.is_forgiven else head_start

    def after_election(self, hook_error: str) -> "Health":
        """Return the health after `on_elected` has failed with `hook_error`, or succeeded if it is empty."""
        hook_failures = self.hook_failures + 1 if hook_error else 0
        health = replace(self, will_rerun=False, hook_error=hook_error, hook_failures=hook_failures)
        return replace(health, is_forgiven=False) if hook_error else health

    def after_run(self, *, done: bool, failed: bool, has_recovered: bool = False) -> "Health":
        """Return the health after a run. One that is neither `done` nor `failed` was interrupted.

        If it `has_recovered` from an error before it failed, the earlier failures no longer count.
        """
        if failed:
            failures = 1 if has_recovered else self.failures + 1
            return replace(self, failures=failures, will_rerun=not done, is_forgiven=False)
        if done:
            return replace(self, failures=0, will_rerun=False)
        return replace(self, will_rerun=False)  # an interruption says nothing about this host


class Yielding:
    """Decides whether a `TokenWorker` makes way for others, and for how long. Not thread-safe.

    A leader makes way by *handing over* the lease. After a term, a worker *pauses* before it polls again, and may then
    give others a *head start*: it leaves a free lease to them for a while.

    These facts outlive a term:

    - `health.failures` counts this worker's failed runs. A run that succeeds here resets it.
    - `health.will_rerun` describes the last run. The next run or term resets it.
    - `health.hook_error` and `health.hook_failures` describe `on_elected`. A call that succeeds resets them.
    - `_rivals` knows whether another worker has written the record. Ten terms in a row without that reset it.
    - `_backoff` is the head start that failures have earned, in seconds, at most half of the lease's TTL. The end of
      each term replaces it.

    Args:
        me: the worker's candidate ID.
        policy: the lease timings.
        length: the iteration length in seconds.
        deadline_ms: how late a tick may start, or None.
        keeps_lease: whether a leader keeps the lease between iterations.
    """

    def __init__(
        self, me: str, policy: LeasePolicy, length: float, deadline_ms: int | None, *, keeps_lease: bool
    ) -> None:
        self.health = Health()
        self._me = me
        self._keeps_lease = keeps_lease
        self._policy = policy
        self._length = length
        self._deadline_ms = deadline_ms
        self._rivals = Rivals(me)
        self._backoff = 0.0
        self._has_failed_in_term = False
        self._has_handed_over = False

    # While standing by.

    def observe(self, record: Record | None) -> None:
        """Note the record that a poll has read."""
        self._rivals.observe(record)
        self.health = self.health.after_poll(record, self._me)

    def head_start(self, record: Record | None, standing: Standing) -> float:
        """Return how many seconds to leave a free lease to a preferred worker, or to one whose job does not fail."""
        if record is None:
            # `View.free_at` restarts at every poll of an empty cell, so a head start would never end. It applies to the
            # vacant record that we write next.
            return 0.0
        poll = self._policy.poll
        after_failures = self._backoff
        if self.health.is_forgiven and not self._is_between_healthy_terms(record):
            after_failures = self.health.shorten(after_failures, poll)
        seconds = takeover_delay(standing, record, after_failures, poll=poll, longest=self._length / 2)
        if self._deadline_ms is not None:  # a tick that becomes due meanwhile must still start in time
            seconds = min(seconds, self._deadline_ms / 1000 / 2)
        return seconds

    def _is_between_healthy_terms(self, record: Record) -> bool:
        """Return whether another worker has released the lease only because its successful iteration is over.

        It is about to campaign again, so no takeover is needed. After a short head start, we would overtake it whenever
        its `on_lost` is slow, and a broken host would fail every second run.
        """
        if self._keeps_lease or record.state is not State.OPEN or record.holder == self._me:
            return False
        slot = read_note(record.note, received=0.0, length=self._length)
        is_over = slot is not None and slot.done and slot.ends <= 0
        return is_over and _last_run_succeeded(record)

    # While leading, in the order of a term.

    def start_term(self, hook_error: str) -> None:
        """Note that `on_elected` has failed with `hook_error`, or succeeded if that is empty."""
        self.health = self.health.after_election(hook_error)
        self._has_failed_in_term = False
        self._has_handed_over = False

    def count_run(self, *, done: bool, failed: bool, has_recovered: bool = False) -> None:
        """Note how a run has ended. See `Health.after_run`."""
        self.health = self.health.after_run(done=done, failed=failed, has_recovered=has_recovered)
        if failed:
            self._has_failed_in_term = True

    @property
    def penalty(self) -> int:
        """The failures that count against this worker's `leader_priority`."""
        return self.health.penalty

    def hands_over(self, *, has_peers: bool) -> bool:
        """Decide after an iteration whether to end the term because the job keeps failing."""
        # It takes a failure in this term, because a worker that is re-elected immediately has not run anything yet.
        if self._has_failed_in_term:
            self._has_handed_over = should_yield(self.health.failures, rivals=self._rivals.seen or has_peers)
        return self._has_handed_over

    @property
    def end_reason(self) -> str:
        """The failure that ends this term, or an empty string. It is the `reason` of an event, so it is API."""
        if self.health.hook_error:
            return self.health.hook_error
        if self.health.will_rerun:
            return "the work failed"
        if self._has_handed_over:
            return f"its work has failed {self.health.failures} times in a row, and others may try"
        return ""

    def end_term(self, *, has_peers: bool, was_asked: bool, rng: Callable[[], float]) -> float:
        """Set the head start for the next election, and return the pause in seconds.

        Args:
            has_peers: whether other workers have been discovered.
            was_asked: whether the term was ended from outside, e.g. by `politics resign`.
            rng: returns a random number in [0, 1), for the jitter of the pause before a rerun.
        """
        health = self.health
        poll = self._policy.poll
        # A worker that was asked to resign must not win the lease straight back, so it waits as if it had peers.
        rivals = self._rivals.may_exist(has_peers=has_peers or was_asked)

        self._backoff = 0.0
        if health.hook_error or should_yield(health.failures, rivals=rivals):
            longest = min(self._policy.ttl, self._length) / 2
            self._backoff = failure_backoff(health.penalty, poll=poll, longest=longest)

        pause = 0.0
        if rivals:  # each iteration is a new race, so let standbys poll first
            pause = min(1.2 * poll, self._length / 4)
        if health.will_rerun:
            pause += rerun_pause(health.failures, rng(), poll=poll, longest=max(poll, self._length))
        return pause


def _last_run_succeeded(record: Record) -> bool:
    """Return whether a record shows a success, and no failure since. One that was written afresh shows neither."""
    return bool(read_success(record.note)) and not read_failures(record.note).count


def should_yield(failures: int, *, rivals: bool) -> bool:
    """Return whether a leader releases the lease after this many consecutive failures.

    With no known `rivals` it yields only after 4, 8, 16, ... failures, and continues if no other worker takes over.
    """
    if failures < FAILURES_BEFORE_YIELDING:
        return False
    is_power_of_two = failures.bit_count() == 1
    return rivals or is_power_of_two


def rerun_pause(failures: int, jitter: float, *, poll: float, longest: float = MAX_RETRY_PAUSE_SECONDS) -> float:
    """Return how many seconds a process leaves an unfinished run to others, on which it may succeed."""
    return backoff(max(1, failures), jitter, first=2 * poll, longest=min(longest, MAX_RETRY_PAUSE_SECONDS))


def failure_backoff(failures: int, *, poll: float, longest: float) -> float:
    """Return how many seconds a process leaves a free lease to others after this many consecutive failures.

    A healthy process therefore wins the race, and otherwise the one with the fewest failures. If there is no other
    process, this one continues after the delay, so the group never stalls.

    Args:
        failures: the number of consecutive failures.
        poll: a standby's poll interval in seconds.
        longest: the maximum delay in seconds.
    """
    if failures < FAILURES_BEFORE_YIELDING:
        return 0.0
    doublings = min(failures - FAILURES_BEFORE_YIELDING, 10)  # bounded, or the power would overflow
    return min(longest, 4 * poll * 2.0**doublings)


@dataclass(slots=True)
class Rivals:
    """Tracks whether there may be other candidates than `me`, to which a worker should yield after its slot.

    Yielding means pausing for a little more than one poll. A lone worker skips the pause, which would only delay its
    slots. A standby that does not announce itself is invisible, because standing by writes nothing. So a worker also
    yields after every tenth consecutive slot.
    """

    me: str
    first: tuple[str, int, int] | None = None
    """The key of the record at the first poll, whose writer may be gone."""
    polled: bool = False
    """Whether the first poll has happened. `first` does not show that: it is also None if there was no record."""
    seen: bool = False
    """Whether another candidate has written the record since then. `may_exist` forgets it after ten slots alone."""
    slots_alone: int = 0
    """Our consecutive slots since a rival was last seen, or since the last yield after ten of them."""

    def observe(self, record: Record | None) -> None:
        """Note who wrote the current record."""
        key = record.key if record else None
        if not self.polled:
            self.polled = True
            self.first = key
        elif record and record.holder != self.me and key != self.first:
            self.seen = True
            self.slots_alone = 0

    def may_exist(self, *, has_peers: bool) -> bool:
        """Count one more slot of ours, and return whether to yield after it."""
        self.slots_alone += 1
        if self.slots_alone >= MAX_SLOTS_WITHOUT_YIELDING:
            self.seen = False
            self.slots_alone = 0
            return True
        return has_peers or self.seen


def keeps_failing(seen: Observation) -> bool:
    """Return whether the record that a process has last seen shows a job that keeps failing."""
    record = seen.failing_entry or seen.record
    return record is not None and read_failures(record.note).count >= FAILURES_BEFORE_YIELDING
