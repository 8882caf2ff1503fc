"""Checks the function that an application registers as a job, and wraps it so that a thread can call it."""

import functools
from collections.abc import Callable
from typing import Any

from election import BadPolicy
from politics.runtime.awaitable_results import awaiting_result, preload_asyncio
from politics.runtime.term_parameter import BOUND_METHOD_ADVICE, lacks_instance
from politics.runtime.validation import WithoutTerm, accepting_term, check_plain_callables, describe_unrun_result
from politics.worker.attempts import Retry
from politics.worker.cron.schedule import Schedule
from politics.worker.term import Term

JobDefinition = tuple[Schedule, functools.partial[None], dict[str, Any], bool | Retry, float | None]
"""A job as it is pickled: its schedule, `checked_job`, the options of `make_rules`, its retries and its time limit."""


def checked_job(owner: str, job: str, work: Callable[..., Any]) -> functools.partial[None]:
    """Return a blocking function that runs the job. Raises `BadPolicy` if it needs more than a term."""
    if not callable(work):
        raise BadPolicy(f"Job {job!r} must be a function, not {work!r}")
    try:
        call = accepting_term(work, "term")
    except TypeError as exc:
        message = f"Job {job!r} must take the term, or no arguments: {exc}"
        if lacks_instance(work):
            message += f". {BOUND_METHOD_ADVICE}"
        raise BadPolicy(message) from exc
    label = f"Job {job!r}"
    check_plain_callables(f"scheduler {owner!r}", [(label, work)], work=label)
    preload_asyncio(work)
    return functools.partial(_run_job, call)  # not a closure: a scheduler can be pickled


def registered_function(checked: functools.partial[None]) -> Callable[..., object]:
    """Return the application's function, from the result of `checked_job`."""
    call: Callable[..., object] = checked.args[0]  # `checked` is `partial(_run_job, call)`
    if isinstance(call, WithoutTerm):
        return call.job
    return call


def _run_job(work: Callable[[Term], object], term: Term) -> None:
    call = awaiting_result(work)
    problem = describe_unrun_result(call(term))
    if problem:
        raise TypeError(problem)  # fails this job only, whereas `WorkNeverRan` would stop the scheduler


_run_job.__module__ = "politics.scheduling.scheduler"  # the path that pickles use, which earlier releases can import
