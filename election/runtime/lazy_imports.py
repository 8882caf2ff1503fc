"""Names that a module finds when they are first used (PEP 562): imported late, or moved elsewhere."""

import contextlib
import importlib
import sys
import warnings
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any


def lazy_getattr(
    module: str, homes: Mapping[str, str] = MappingProxyType({}), /, stacklevel: int = 2, **moved: str
) -> Callable[[str], Any]:
    """Return the `__getattr__` of a module. It also finds the modules of a package that nobody has imported yet.

    Args:
        module: its name.
        homes: for each name that is imported late, the module that defines it.
        stacklevel: which caller a warning points to; 2 is the caller of the returned function.
        moved: for each old name the full new name. Using an old name gives a `DeprecationWarning` with the new one.
    """

    def find(name: str) -> Any:
        if name in moved:
            warnings.warn(f"{module}.{name} is now {moved[name]}", DeprecationWarning, stacklevel)
            home, _, new = moved[name].rpartition(".")
            return getattr(importlib.import_module(home), new)
        if name in homes:
            value = getattr(importlib.import_module(homes[name]), name)
            setattr(sys.modules[module], name, value)
            return value
        if not name.startswith("_"):
            with contextlib.suppress(ModuleNotFoundError):
                return importlib.import_module(f"{module}.{name}")
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return find
