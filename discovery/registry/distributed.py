"""Shorthand for a process-wide registry: `Distributed.User("bob")` calls the class decorated with `@distributable`."""

import threading
from typing import Any

from discovery.registry.registry import Registry
from election.runtime.forks import ProcessLocal

_MAX_DESCRIPTION_LENGTH = 200
_registry: Registry | None = None
_pending: list[tuple[type, str]] = []  # (class, description) pairs that await a default registry
_lock = ProcessLocal(threading.Lock)


def use_registry(registry: Registry) -> Registry:
    """Make `registry` the process's default, register pending `distributable` classes in it, and return it.

    Raises:
        ServiceTaken: another process has registered one of the names. See `Registry.register` for other errors.
    """
    global _registry
    with _lock.get():
        _registry = registry
    while True:
        with _lock.get():
            if not _pending:
                return registry
            cls, description = _pending.pop(0)
        try:
            registry.register(cls.__name__, cls, description)  # blocks, so don't hold the lock
        except BaseException:
            with _lock.get():
                _pending.insert(0, (cls, description))
            raise


def default_registry() -> Registry:
    """Return the registry that `Distributed` uses. Creates one with default settings unless `use_registry` set one."""
    global _registry
    with _lock.get():
        if _registry is not None:
            return _registry
        _registry = registry = Registry()
    return use_registry(registry)


def distributable[T: type](cls: T) -> T:
    """Class decorator that registers a class under its name, with its docstring's first line as the description.

    Registration is deferred until there is a default registry, so importing the module does not touch the network.
    """
    first_line = (cls.__doc__ or "").strip().partition("\n")[0]
    description = first_line[:_MAX_DESCRIPTION_LENGTH]
    with _lock.get():
        registry = _registry
        if registry is None:
            _pending.append((cls, description))
    if registry is not None:
        registry.register(cls.__name__, cls, description)
    return cls


class _Distributed:
    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(f"Cannot look up the private name {name!r}")
        return default_registry().find(name)

    def __repr__(self) -> str:
        return f"<Distributed, by {_registry!r}>"


Distributed = _Distributed()
"""`Distributed.User` is short for `default_registry().find("User")`."""
