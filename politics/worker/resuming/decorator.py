"""`resumable`: turns a function for one item into a job."""

import functools
import inspect
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from typing import Any

from election import BadPolicy
from election.runtime.callables import layers_of, name_of
from politics.runtime.mistakes.validation import check_flag, check_plain_callables
from politics.runtime.run.resumable_job import ResumableParts, checked_call, is_resumable, mark_resumable
from politics.runtime.run.term_parameter import check_call, is_async
from politics.worker.resuming.loop import ItemLoop
from politics.worker.term import Term

type Source[T] = Callable[..., Iterable[T] | AsyncIterable[T] | Awaitable[Iterable[T]]]
type ItemFunction[T] = (
    Callable[[T], object] | Callable[[T, Term], object] | Callable[[Any, T], object] | Callable[[Any, T, Term], object]
)


def resumable[T](
    source: Source[T], *, key: Callable[[T], object] | None = None, allow_decorators: bool = False
) -> Callable[[ItemFunction[T]], Any]:  # no narrower type can both override `perform` and have `__wrapped__`
    """Make a job of a function that processes one item. A rerun or a retry continues after the last finished item.

        @jobs.cron("0 3 * * *")
        @resumable(active_customers)
        def bill(customer_id): ...

    Each attempt reads the whole source, and calls the function for one item at a time, in the order of the keys. An
    item is done when the function returns, so commit its work before that. An interruption can repeat one item.

    Without `on_error`, an item that raises is tried once more, within 30 s. `politics retry` finishes a run that has
    given up.

    Args:
        source: returns the items, and changes nothing. For an async job, it may be async or return an async iterable.
            Like the function, it may take the term as its last argument. Both get the job's own arguments first:
            `self` in a `TokenWorker`, and the entry's key under `@jobs.each`.
        key: returns an item's ID, which must never change (default: the item itself). That is an integer, string, UUID,
            path, date or datetime, or a tuple of those. Items with equal keys are recorded together.
        allow_decorators: accept decorators above this one, which wrap each attempt. They may lock, trace or monitor.
            One that commits or collects the work of the items loses it in an interruption.

    Raises:
        BadPolicy: `source`, `key` or the function is unsuitable. The worker checks their parameters when it starts.
    """
    _check_source(source)
    _check_key(key)
    allow_decorators = check_flag("allow_decorators", allow_decorators)

    def decorate(function: Callable[..., object]) -> Callable[..., object]:
        _check_function(function, source)

        @functools.wraps(function)
        def job(*arguments: Any) -> object:
            term = _last_argument(function, arguments)
            leading = arguments[:-1]
            names = ["self"] * len(leading)
            read = functools.partial(checked_call(source, "source", names), *leading)
            process = functools.partial(checked_call(function, "function", [*names, "item"]), *leading)
            loop = ItemLoop(term, read, process, key)
            run = loop.run_async if is_async(function) else loop.run
            return run()

        if is_async(function):
            inspect.markcoroutinefunction(job)
        mark_resumable(job, ResumableParts(source, function, allow_decorators))
        return job

    mark_resumable(decorate, ResumableParts(source, None, allow_decorators))  # a bare `@resumable` makes this the job
    return decorate


def _check_source(source: Callable[..., object]) -> None:
    if not callable(source):
        raise BadPolicy("The source of a resumable job must be a function, so that each run reads it. Use a lambda")
    for function, _ in layers_of(source):
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise BadPolicy(
                f"The source {name_of(source)} is a generator, which would be read to its end before the first item. "
                "If it commits, acknowledges or moves a bookmark after a yield, work would be lost. "
                "Return a list instead"
            )


def _check_key(key: Callable[..., object] | None) -> None:
    if key is None:
        return
    advice = "key must be a plain function that returns an item's ID, such as key=lambda row: row.id"
    if not callable(key) or is_async(key):
        raise BadPolicy(advice)
    try:
        check_call(key, "item")
    except TypeError as error:
        raise BadPolicy(f"{advice}: {error}") from error


def _check_function(function: Callable[..., object], source: Callable[..., object]) -> None:
    if not callable(function) or is_resumable(function):
        raise BadPolicy("@resumable belongs on the function for one item, once. For nested loops, use tuples as keys")
    name = name_of(function)
    check_plain_callables("a resumable job", [(name, function)], work=name)
    if is_async(source) and not is_async(function):
        raise BadPolicy(f"The source {name_of(source)} is async, so declare {name} with `async def` too")


def _last_argument(function: Callable[..., object], arguments: tuple[object, ...]) -> Term:
    """Return the term with which the job was called."""
    term = arguments[-1] if arguments else None
    if not isinstance(term, Term):
        raise BadPolicy(
            f"{name_of(function)} is resumable, so it must be the job of a Scheduler or a TokenWorker. "
            f"In a test, pass it a FakeTerm, or pass one item to {name_of(function)}.__wrapped__"
        )
    return term
