"""Calls a job with or without the term, and rejects a job if the term would replace the default of a parameter.

The term is passed by position, so it would become `dry_run` in `def report(dry_run=False)`. The first rule that applies
decides:

1. A job gets the term if it needs the argument, or has a parameter that is named `term` or annotated as one.
2. A default that is plain data is kept, and the job gets no term.
3. Any other default is rejected. `lease=None` may want the term for its checks, and `only=None` may not.

A decorator that takes `*args` is assumed to pass them on unchanged. It may supply `db` in `purge(db, dry_run=False)`
instead, which cannot be seen, so such a job is rejected.
"""

import contextlib
import datetime
import enum
import functools
import inspect
import numbers
import re
import uuid
from collections.abc import Callable, Mapping
from inspect import Parameter
from pathlib import PurePath
from types import LazyImportType, ModuleType
from typing import Any, ForwardRef, TypeAliasType, get_args

from election import BadPolicy
from election.runtime.callables import (
    alias_value,
    innermost,
    is_defined_in,
    layers_of,
    name_of,
    own_parameters,
    signature,
)

BOUND_METHOD_ADVICE = "Register the method of an instance, as in jobs.every(60)(instance.method), or use a function"

_TERM_CLASSES = {"Term", "AsyncTerm", "LeaseTerm"}
"""By name, because higher layers define some of them, and an annotation may be text."""
_OTHER_TERM_NAMES = {"t", "_", "lease", "run"}
"""A required parameter with one of these names is probably the term, and not something that a decorator supplies."""
_PASSING_PACKAGES = {"politics", "election", "contextlib"}
"""Packages whose decorators supply no arguments."""
_PLAIN_VALUES = (str, bytes, numbers.Number, enum.Enum, PurePath, uuid.UUID)
_PLAIN_TIMES = (datetime.date, datetime.time, datetime.timedelta, datetime.tzinfo)
_PLAIN_COLLECTIONS = (tuple, list, set, frozenset, dict, frozendict, range)


def check_call(function: Callable[..., object], *arguments: str) -> None:
    """Raise `TypeError` if `function` cannot accept these positional arguments.

    If a decorator's wrapper takes `*args`, the wrapped function is checked too. It may have extra parameters, because
    the decorator may supply them.
    """
    with contextlib.suppress(ValueError):  # some C functions have no signature
        outer = signature(function, follow_wrapped=False)
        outer.bind(*arguments)
        if any(parameter.kind is parameter.VAR_POSITIONAL for parameter in outer.parameters.values()):
            signature(function).bind_partial(*arguments)


def _keeps_default(job: Callable[..., object], *arguments: str) -> bool:
    """Return whether to call a job that accepts these arguments without the last one, the term."""
    parameter = _parameter_at(job, len(arguments) - 1)
    return parameter is not None and _is_plain_data(parameter.default) and not _term_parameters(job)


def lacks_instance(job: Callable[..., object]) -> bool:
    """Return whether the job is a method that would get its first argument as `self` or `cls`."""
    scope = name_of(job).rpartition(".")[0]
    is_in_class = bool(scope) and not scope.endswith(">")  # the scope of a nested function ends with `<locals>`
    parameter = _parameter_at(job, 0)
    return is_in_class and parameter is not None and parameter.name in ("self", "cls")


def has_term_first(job: Callable[..., object]) -> bool:
    """Return whether the job's first parameter is named `term` or annotated as one."""
    parameter = _parameter_at(job, 0)
    return parameter is not None and parameter.name in _term_parameters(job)


def optional_first_parameter(function: Callable[..., object]) -> str | None:
    """Return the name of the function's first parameter, if that has a default."""
    parameter = _parameter_at(function, 0)
    return parameter.name if parameter and parameter.default is not parameter.empty else None


def check_term_parameter(group: str, job: Callable[..., object], *arguments: str) -> None:
    """Raise `BadPolicy` if the term would be passed to a parameter that may not be meant for it.

    `arguments` are placeholders, one for each positional argument that the job will get. The last is the term.
    """
    try:
        check_call(job, *arguments)
    except TypeError:  # the job takes no term
        return
    problem = _describe_misplaced_term(job, len(arguments) - 1)
    if problem and not _keeps_default(job, *arguments):
        raise BadPolicy(f"{group}: {name_of(job)} would get the term as {problem}")


def _describe_misplaced_term(job: Callable[..., object], position: int) -> str | None:
    """Return the parameter that would wrongly get a term at this position, followed by the fix. None if it is right."""
    parameter = _parameter_at(job, position)
    if parameter is None:
        return None
    name = parameter.name
    if lacks_instance(job):
        return f"{name}, because it is a method without an instance. {BOUND_METHOD_ADVICE}"
    if parameter.default is parameter.empty:
        endangered = _endangered_default(job, position)
        if endangered is None:
            return None
        return (
            f"{endangered} if a decorator supplies an earlier argument. In that case, add a parameter term before "
            f"{endangered}. If {name} is the term, name it term or annotate it as Term"
        )
    intended = _term_parameters(job)
    if not intended:
        return (
            f"{name}, instead of its default. If you want the term, name the parameter term or annotate it as Term. "
            f"To keep the default, make it keyword-only: (*, {name}=...)"
        )
    is_decorated = any(hasattr(layer.function, "__wrapped__") for layer in layers_of(job))
    if name in intended or is_decorated:  # a decorator may supply the earlier arguments
        return None
    return f"{name}, because it is passed by position. Move {intended[0]} before {name}"


def _parameter_at(job: Callable[..., object], position: int) -> Parameter | None:
    """Return the first named parameter that the argument at this position reaches, if there is one."""
    for function, bound_arguments in layers_of(job):
        positional = _positional_parameters(function)
        if bound_arguments + position < len(positional):
            return positional[bound_arguments + position]
    return None


def _positional_parameters(function: Callable[..., object]) -> list[Parameter]:
    kinds = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
    return [parameter for parameter in own_parameters(function) if parameter.kind in kinds]


def _endangered_default(job: Callable[..., object], position: int) -> str | None:
    """Return the name of the plain default that the term replaces if decorators supply the required parameters.

    Only the first parameter with a default is at risk. Return None if its default is not plain data, or if it or an
    earlier parameter seems to be meant for the term.
    """
    term_names = _term_parameters(job)
    for parameter in _parameters_behind_decorator(job, position):
        if parameter.name in term_names:
            return None
        if parameter.default is not parameter.empty:
            return parameter.name if _is_plain_data(parameter.default) else None
        if parameter.name in _OTHER_TERM_NAMES:
            return None
    return None


def _parameters_behind_decorator(job: Callable[..., object], position: int) -> list[Parameter]:
    """Return the parameters from this position on, if a decorator that may add arguments comes before them."""
    is_behind_decorator = False
    for function, bound_arguments in layers_of(job):
        parameters = _positional_parameters(function)[bound_arguments + position :]
        if parameters:
            return parameters if is_behind_decorator else []
        if _may_supply_arguments(function):
            is_behind_decorator = True
    return []


def _may_supply_arguments(layer: Callable[..., object]) -> bool:
    """Return whether one layer of a job is a decorator's wrapper that we know nothing about."""
    if inspect.ismethod(layer) or isinstance(layer, functools.partial):  # `layers_of` counts their arguments
        return False
    return hasattr(layer, "__wrapped__") and not is_defined_in(layer, _PASSING_PACKAGES)


def _term_parameters(job: Callable[..., object]) -> list[str]:
    """Return the names of the parameters that ask for a term, in the job and in its decorators."""
    namespace = getattr(innermost(job), "__globals__", {})
    names = []
    for function, bound_arguments in layers_of(job):
        for parameter in own_parameters(function)[bound_arguments:]:
            if parameter.name in ("term", "_term") or _mentions_term(parameter.annotation, namespace):
                names.append(parameter.name)
    return names


def _mentions_term(annotation: object, namespace: Mapping[str, object], aliases: tuple[object, ...] = ()) -> bool:
    """Return whether an annotation is a term class, or a union with one. Text is looked up, but never evaluated.

    `aliases` are the `type` aliases that lead to this annotation, because one may refer to itself.
    """
    if isinstance(annotation, TypeAliasType):
        own_namespace = getattr(annotation.evaluate_value, "__globals__", {})
        is_new = annotation not in aliases
        return is_new and _mentions_term(alias_value(annotation), own_namespace, (*aliases, annotation))
    if isinstance(annotation, ForwardRef):
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        return any(_names_term(name, namespace, aliases) for name in re.findall(r"[\w.]+", annotation))
    if isinstance(annotation, type):
        ours = [cls for cls in annotation.__mro__ if cls.__module__.partition(".")[0] in ("politics", "election")]
        return any(cls.__name__ in _TERM_CLASSES for cls in ours)
    return any(_mentions_term(argument, namespace, aliases) for argument in get_args(annotation))


def _names_term(dotted_name: str, namespace: Mapping[str, object], aliases: tuple[object, ...]) -> bool:
    *modules, name = dotted_name.split(".")
    for module in modules:
        found = namespace.get(module)
        namespace = vars(found) if type(found) is ModuleType else {}
    if name not in namespace:  # imported under `TYPE_CHECKING`, or exported on first use
        return name in _TERM_CLASSES
    value = namespace[name]  # our class, an alias of it, or the application's own `Term`
    if type(value) is LazyImportType:
        value = repr(value)  # it names what it would import
    return _mentions_term(value, {}, aliases)


def _is_plain_data(value: object) -> bool:
    cls = type(value)  # `isinstance` would evaluate a lazy proxy
    # A subclass of a collection does not count: a named tuple with a `fence` may stand in for a term.
    return issubclass(cls, _PLAIN_VALUES + _PLAIN_TIMES) or cls in _PLAIN_COLLECTIONS


class WithoutTerm:
    """Calls a job without its last argument, the term. Unlike a closure, it can be pickled."""

    def __init__(self, job: Callable[..., Any]) -> None:
        self.job = job

    def __call__(self, *arguments: object) -> Any:
        """Call the job, and return its result."""
        return self.job(*arguments[:-1])


def accepting_term[T](job: Callable[..., T], *arguments: str) -> Callable[..., T]:
    """Return a callable that takes these arguments, and passes the last one, the term, only if `job` accepts it.

    If the term would replace a default, the rules at the top of this module decide.

    Raises:
        TypeError: the job cannot be called either way.
    """
    other_arguments = arguments[:-1]
    try:
        check_call(job, *arguments)
    except TypeError as problem:
        try:
            check_call(job, *other_arguments)
        except TypeError:
            raise problem from None
        if other_arguments and "term" in signature(job).parameters:  # it would get the shard or bucket as `term`
            raise
        return WithoutTerm(job)
    if _keeps_default(job, *arguments):
        return WithoutTerm(job)
    return job


def is_async(function: object) -> bool:
    """Return whether calling this function, method, partial or callable object returns a coroutine."""
    while isinstance(function, functools.partial | WithoutTerm):
        function = function.job if isinstance(function, WithoutTerm) else function.func
    call = getattr(type(function), "__call__", None)  # noqa: B004 (this method may be async, too)
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(call)
