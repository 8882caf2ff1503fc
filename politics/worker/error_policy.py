"""Decides whether a failed attempt is retried, and when. Pure."""

from election.errors import BadPolicy
from election.values.durations import YEAR_SECONDS, backoff, to_seconds
from politics.runtime.run.outcome import Ending, Outcome, TimeLimitExceeded
from politics.worker.record.attempts import Attempts, ErrorPolicy, Retry, explain_mismatch

RESUMABLE_RETRY = Retry(retries=1, backoff=30)
"""The policy of a resumable job without `on_error`. Like an interruption, it repeats one item once."""


def policy_for(setting: ErrorPolicy, outcome: Outcome, *, can_continue: bool) -> Retry | bool:
    """Return the policy for an outcome. `can_continue` is whether the job is resumable, and may be rerun."""
    if not outcome.may_retry:
        return False
    if setting is not None:
        return setting
    has_raised = outcome.ending in (Ending.FAILED, Ending.EXITED) and not outcome.is_timeout
    if can_continue and has_raised and not isinstance(outcome.error, BadPolicy):
        return RESUMABLE_RETRY
    return False


def counted_attempt(policy: Retry | bool, attempts: Attempts, overcome_errors: int) -> int:
    """Return the number by which `policy` judges the current attempt."""
    if policy is RESUMABLE_RETRY:  # its one retry is for the item, so a crash does not use it up
        return max(1, 1 + attempts.retries - overcome_errors)
    return max(1, attempts.number - overcome_errors)


def retry_delay(policy: Retry, outcome: Outcome, attempt: int, jitter: float) -> float | None:
    """Return the seconds until a failed run is retried, or None if the policy gives up."""
    if not (policy.allows_retry(attempt) and policy.matches(_error_to_match(outcome))):
        return None
    longest = YEAR_SECONDS if policy.max_backoff is None else to_seconds(policy.max_backoff, "max_backoff")
    return backoff(attempt, jitter, first=min(to_seconds(policy.backoff, "backoff"), longest), longest=longest)


def explain_giving_up(policy: Retry, outcome: Outcome, attempt: int) -> str:
    """Return why a failed run gets no retry."""
    if not policy.allows_retry(attempt):
        return "no retries are left"
    error = _error_to_match(outcome)
    if not policy.matches(error):
        return explain_mismatch(policy, error)
    return "the next run is due before the retry"


def _error_to_match(outcome: Outcome) -> BaseException:
    """Return the error that `Retry.on` applies to. An exceeded time limit counts as a `TimeoutError`."""
    if outcome.error is None or isinstance(outcome.error, TimeLimitExceeded):
        return TimeoutError()
    return outcome.error
