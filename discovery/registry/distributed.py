"""The short form of a registry: `Distributed.User("bob")` finds the class that is marked `@distributable`.

The idea is Distribunaut's.
"""

from __future__ import annotations

import threading
from typing import Any, TypeVar

from discovery.registry.registry import Registry
from election.runtime.forks import call_after_fork

T = TypeVar("T", bound=type)
_registry: Registry | None = None
_waiting: list[tuple[type, str]] = []  # classes to register as soon as there is a registry, with their descriptions
_lock = threading.Lock()


def use_registry(registry: Registry) -> Registry:
    """Make a registry the default of this process, register all `distributable` classes in it, and return it.

    Raises:
        ServiceTaken: another process offers a class of that name. `Registry.register` says what else may be raised.
    """
    global _registry
    with _lock:
        _registry = registry
    while True:
        with _lock:
            if not _waiting:
                return registry
            cls, description = _waiting.pop(0)
        try:
            registry.register(cls.__name__, cls, description)  # without the lock, because this listens for a while
        except BaseException:
            with _lock:
                _waiting.insert(0, (cls, description))
            raise


def default_registry() -> Registry:
    """Return the registry that `Distributed` uses: the one of `use_registry`, or a new one with default settings."""
    global _registry
    with _lock:
        if _registry is not None:
            return _registry
        _registry = registry = Registry()
    return use_registry(registry)


def distributable(cls: T) -> T:
    """Register a class under its name, with the first line of its docstring as description. Return the class.

    If there is no default registry yet, the class is registered as soon as there is one. So importing a module does not
    use the network.
    """
    description = (cls.__doc__ or "").strip().partition("\n")[0][:200]
    with _lock:
        registry = _registry
        if registry is None:
            _waiting.append((cls, description))
    if registry is not None:
        registry.register(cls.__name__, cls, description)
    return cls


class _Distributed:
    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(f"no service has a name like {name!r}")
        return default_registry().find(name)

    def __repr__(self) -> str:
        return f"<Distributed, by {_registry!r}>"


def _forked() -> None:
    global _lock
    _lock = threading.Lock()


Distributed = _Distributed()
"""`Distributed.User` is `default_registry().find("User")`: the service `User` of any app. If there are several, you get
each in turn."""
call_after_fork(_forked)
