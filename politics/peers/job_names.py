"""The name under which a member announces its job, so that two different jobs in one group can be told apart."""

import functools
import inspect
import sys
from collections.abc import Collection
from pathlib import Path


def function_name(job: object) -> str:
    """Return a name such as `shop.mail.send`. A callable object is named after its class."""
    while isinstance(job, functools.partial):
        job = job.func
    named = job if inspect.isroutine(job) or inspect.isclass(job) else type(job)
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
