"""Recognizes a `resumable` job at start-up, and rejects one that cannot work or could lose items."""

import functools
import inspect
from collections.abc import Callable, Sequence
from types import FunctionType
from typing import Any, NamedTuple

from election import BadPolicy
from election.runtime.callables import layers_of, name_of
from politics.runtime.run.term_parameter import (
    accepting_term,
    check_term_parameter,
    has_term_first,
    optional_first_parameter,
)

_MARK = "_politics_resumable"


class ResumableParts(NamedTuple):
    """What `resumable` was given. `function` is None until it has been applied to one."""

    source: Callable[..., Any]
    function: Callable[..., Any] | None
    allow_decorators: bool


def mark_resumable(marked: Callable[..., object], job: ResumableParts) -> None:
    """Attach `job` to a function. `functools.wraps` copies the mark to a wrapper, so it names its function too."""
    vars(marked)[_MARK] = (marked, job)


def is_resumable(work: Callable[..., object]) -> bool:
    """Return whether `work` is a resumable job, perhaps inside decorators, partials and bound methods."""
    return any(_job_of(layer.function) for layer in layers_of(work))


def _job_of(function: object) -> ResumableParts | None:
    if type(function) is not FunctionType:
        return None
    marked, job = vars(function).get(_MARK, (None, None))
    return job if marked is function else None


def reject_resumable(label: str, work: Callable[..., object]) -> None:
    """Raise `BadPolicy` if `work` is resumable. It is for a caller that has no record to keep the progress in."""
    if is_resumable(work):
        raise BadPolicy(
            f"{label} cannot be resumable; only the job of a Scheduler or a TokenWorker can. "
            "Remove @resumable and write the loop, or register the function as such a job"
        )


def check_resumable(work: Callable[..., object], *arguments: str) -> None:
    """Raise `BadPolicy` if `work` is resumable, but has a decorator above it or the wrong parameters.

    `arguments` names those that the worker passes before the term.
    """
    is_wrapped = False
    is_method = False
    for function, bound_arguments in layers_of(work):
        job = _job_of(function)
        if job is None:
            is_method = is_method or inspect.ismethod(function)
            is_binding = inspect.ismethod(function) or isinstance(function, functools.partial)
            is_wrapped = is_wrapped or (hasattr(function, "__wrapped__") and not is_binding)
            continue
        if job.function is None:
            raise BadPolicy(f"@resumable needs a source of items for {name_of(job.source)}. Write @resumable(source)")
        if is_wrapped and not job.allow_decorators:
            raise BadPolicy(
                f"{name_of(work)} has a decorator above @resumable. Move a transaction below it, to wrap each item. "
                "To keep a lock, a span or a monitor around the whole run, pass allow_decorators=True"
            )
        leading = [*["self"] * bound_arguments, *arguments]
        checked_call(job.source, "source", leading)
        if is_method and (optional := optional_first_parameter(job.source)) not in (None, "self", "_"):
            name = name_of(job.source)
            raise BadPolicy(
                f"{name} is the source of a resumable method, so it would get self as {optional}, instead of the "
                f"default. Write @resumable(lambda self: {name}()), or give it a first parameter self"
            )
        checked_call(job.function, "function", [*leading, "item"])


def checked_call(function: Callable[..., Any], role: str, arguments: Sequence[str]) -> Callable[..., Any]:
    """Return a callable that takes these arguments and the term, for a resumable job's source or function.

    Raises:
        BadPolicy: `function` cannot take the arguments, or would confuse one of them with the term.
    """
    expected = f"({', '.join(arguments)}) or ({', '.join([*arguments, 'term'])})"
    problem = f"{name_of(function)} is the {role} of a resumable job, so its parameters must be {expected}"
    try:
        call = accepting_term(function, *arguments, "term")
    except TypeError as error:
        raise BadPolicy(f"{problem}: {error}") from error
    for position, argument in enumerate(arguments):
        if has_term_first(functools.partial(function, *arguments[:position])):
            raise BadPolicy(f"{problem}: it would get {argument} as its term")
    check_term_parameter("@resumable", functools.partial(function, *arguments), "term")
    return call
