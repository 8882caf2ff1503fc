"""`ItemAttempt`: the worker's side of one attempt at a resumable job."""

from dataclasses import replace

from election import LeaseTerm
from election.term import set_progress
from election.values.commands import suggest
from election.values.plurals import counted
from politics.runtime.run.outcome import Outcome
from politics.worker.agenda import Assignment
from politics.worker.record.instants import format_instant
from politics.worker.record.progress import (
    ItemProgress,
    RunName,
    errors_to_overcome,
    failures_in_a_row,
    progress_field,
    progress_to_continue,
    progress_to_take_over,
)
from politics.worker.resuming.keys import describe_key
from politics.worker.resuming.tracker import NextItem, Tracker
from politics.worker.resuming.writer import ProgressWriter


class ItemAttempt:
    """Finds where an attempt continues, records its items, and says how far it has got.

    Args:
        lease: holds the progress.
        assignment: the attempt.
        store_options: what selects the store in an advised command.
    """

    def __init__(self, lease: LeaseTerm, assignment: Assignment, store_options: str) -> None:
        self._lease = lease
        self._assignment = assignment
        self._store_options = store_options
        self._run = RunName(assignment.run_id, assignment.state.succeeded)
        self._position: NextItem | None = None
        state = assignment.state
        field = lease.current_record().progress
        self._taken_over = progress_to_take_over(field, state.run_ids, state.succeeded)
        self.earlier = self._taken_over or progress_to_continue(field, self._run, state.attempts, state.failures)
        """The progress from which the attempt continues."""
        self._latest = self.earlier

    def start(self, writer: ProgressWriter, *, rerun: bool, is_unlimited: bool) -> Tracker:
        """Return the job's tracker. `is_unlimited` is for `on_error="retry"`."""

        def save(progress: ItemProgress) -> bool:
            self._latest = progress
            field = progress_field(self._run, progress)
            if progress.left:
                return writer.write(field)
            set_progress(self._lease, field, write=False)  # the last item is recorded with the end of the run
            return True

        if self._taken_over:  # release 2.2 continues a rerun only from progress that has the run's own name
            writer.write(progress_field(self._run, self._taken_over))
        state = self._assignment.state
        return Tracker(
            self.earlier,
            save,
            self._move_to,
            interruptions=state.failures.interruptions if rerun else 0,  # otherwise each has ended its run
            errors=errors_to_overcome(state.attempts, is_unlimited=is_unlimited),
            restart_command=self._restart_command() if self._assignment.is_retry else "",
        )

    def _move_to(self, position: NextItem) -> None:
        self._position = position

    def _restart_command(self) -> str:
        options = ("--tick", format_instant(self._assignment.number)) if self._assignment.tick else ()
        return suggest("trigger", self._lease.name, *options, where=self._store_options)

    @property
    def item(self) -> str:
        """The key of the first unfinished item; empty if the job has not reached one, or has done all."""
        is_complete = self._latest is not None and not self._latest.left
        return "" if self._position is None or is_complete else describe_key(self._position.key)

    @property
    def overcome_errors(self) -> int:
        """How many of the run's failed attempts no longer count, because an item was finished after them."""
        return self._latest.errors if self._latest else 0

    @property
    def has_overcome_an_error(self) -> bool:
        """Whether this very attempt has overcome one."""
        return self.overcome_errors > (self.earlier.errors if self.earlier else 0)

    def with_counts(self, assignment: Assignment, outcome: Outcome) -> Assignment:
        """Return the assignment with the counts to which the agenda adds this `outcome`."""
        state = assignment.state
        if state.counts_failures:
            state = replace(state, failures=failures_in_a_row(state.failures, state.attempts, self._latest))
        if outcome.is_timeout:
            state = replace(state, attempts=state.attempts.after_timeout())
        return replace(assignment, state=state)

    def advice(self) -> str:
        """Return what the log says when this attempt ends its run. It is empty if no item is known to be left."""
        if not self.item:
            return advise_retry(self._lease.name, self._latest, self._store_options)
        assert self._position is not None
        behind = counted(self._position.behind, "more item")
        how = _how_to_retry(self._lease.name, self._store_options)
        return f"stopped at item {self.item}, with {behind} behind it. {how}"


def advise_retry(name: str, progress: ItemProgress | None, store_options: str) -> str:
    """Return what the log says of a run that was given up with this progress, if anything."""
    if not progress or not progress.left:
        return ""
    return f"stopped with {counted(progress.left, 'item')} left. {_how_to_retry(name, store_options)}"


def _how_to_retry(name: str, store_options: str) -> str:
    return f"To do the rest before the next run starts over, run `{suggest('retry', name, where=store_options)}`"
