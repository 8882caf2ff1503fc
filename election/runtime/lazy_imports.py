"""Module attributes that are imported on first use (PEP 562)."""

import contextlib
import importlib
import sys
import warnings
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from election._compat.finder import resolve

_EMPTY: Mapping[str, str] = MappingProxyType({})


def lazy_getattr(
    module: str, homes: Mapping[str, str] = _EMPTY, *, renamed: Mapping[str, str] = _EMPTY, stacklevel: int = 2
) -> Callable[[str], Any]:
    """Return a module-level `__getattr__` that imports lazy names, deprecated names and submodules.

    Args:
        module: the module's `__name__`.
        homes: lazy name -> the module that defines it.
        renamed: deprecated name -> current dotted name. Each use emits a `DeprecationWarning`.
        stacklevel: the frame that the warning points to; 2 is the caller of the returned function.
    """

    def find(name: str) -> Any:
        if name in renamed:
            warnings.warn(f"{module}.{name} is now {renamed[name]}", DeprecationWarning, stacklevel)
            return resolve(renamed[name])
        if name in homes:
            value = getattr(importlib.import_module(homes[name]), name)
            setattr(sys.modules[module], name, value)  # so that later uses do not come here
            return value
        if not name.startswith("_"):
            with contextlib.suppress(ModuleNotFoundError):
                return importlib.import_module(f"{module}.{name}")
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return find
