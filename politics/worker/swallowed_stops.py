"""The warning about a job that catches its stop request and returns, so that a partial run counts as done."""

from election.runtime.forks import ProcessLocal
from politics.runtime.loggers import guarded_logger
from politics.runtime.outcome import Ending, Outcome
from politics.worker.term import Term

log = guarded_logger("politics")

_warned_jobs = ProcessLocal(set[str])
"""`warn_once` would not do, because the message has a different fencing token in each run."""


def warn_if_stop_was_swallowed(job: str, term: Term, outcome: Outcome, *, reruns: bool) -> None:
    """Warn, once per job and process, if a run is done although the job's `term.check()` has raised.

    Args:
        job: the group, or the lease name of a scheduler's job.
        term: the job's argument.
        outcome: how the run ended.
        reruns: whether the run would have been rerun after an interruption.
    """
    if outcome.ending is not Ending.DONE or not term._stop_message:
        return
    warned_jobs = _warned_jobs.get()
    if job in warned_jobs:
        return
    warned_jobs.add(job)

    verdict = "counts as done"
    if not term.valid:  # it is too late to record that in the lease
        verdict = "counts as done on this worker"
    if outcome.exceeded_time_limit:
        effect = "fails, and on_error applies"
    elif reruns:
        effect = "is rerun"
    else:
        effect = "counts as interrupted"
    message = (
        "%s: term.check() raised LeadershipLost (%s), but the job caught it and returned, so %s %s. "
        "Put `except LeadershipLost: raise` before your other handlers, so that such a run %s. "
        "To stop early on purpose, write `if term.lost.is_set(): return`"
    )
    log.warning(message, job, term._stop_message, term.label, verdict, effect)
