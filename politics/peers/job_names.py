"""The name under which a member announces its job, so that two different jobs in one group can be told apart."""

import functools
import inspect
import sys
from collections.abc import Collection
from pathlib import Path
from typing import Any


def function_name(job: object) -> str:
    """Return a name such as `shop.mail.send`. An object that has no name of its own is named after its class."""
    while isinstance(job, functools.partial):
        job = job.func
    if inspect.ismethod(job):  # different jobs may inherit one `run`
        owner = job.__self__ if inspect.isclass(job.__self__) else type(job.__self__)
        return f"{function_name(owner)}.{function_name(job.__func__).rpartition('.')[2]}"
    named: Any = job if isinstance(getattr(job, "__qualname__", None), str) else type(job)
    return f"{_module_name(getattr(named, '__module__', None) or '')}.{named.__qualname__}".removeprefix(".")


def class_name(worker_class: type, settings: Collection[str]) -> str:
    """Return a name such as `shop.mail.Mailer`. A subclass that overrides only `settings` has its base's job."""
    own_names = {name for name in vars(worker_class) if name == "__init__" or not name.startswith("__")}
    if own_names.issubset(settings) and len(worker_class.__bases__) == 1:
        return class_name(worker_class.__bases__[0], settings)
    return function_name(worker_class)


def _module_name(name: str) -> str:
    """Return the name of a module. For a script, that is the end of the name that an import would give it."""
    if name not in ("__main__", "__mp_main__"):
        return name
    script = sys.modules.get(name)
    if spec := getattr(script, "__spec__", None):
        return str(spec.name)
    return Path(getattr(script, "__file__", None) or "").stem
