"""Python imports this as it starts, where `tests/support/other_platforms.py` says so: it shows our packages another
system."""

import builtins
import json
import os
import selectors
from collections.abc import Mapping, Sequence
from types import ModuleType
from typing import Any

SEEING = {"__main__", "__mp_main__", "politics", "election", "discovery", "platformdirs"}
"""Who sees the other system: programs, our packages, and the library that knows where files belong there."""


class Elsewhere(ModuleType):
    """A module of the standard library as it is elsewhere: without some names, and with other values of some."""

    def __init__(self, module: ModuleType, lacks: set[str], has: Mapping[str, Any]) -> None:
        super().__init__(module.__name__)
        vars(self).update(_module=module, _lacks=lacks, **has)

    def __getattr__(self, name: str) -> Any:
        if name in self._lacks:
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        return getattr(self._module, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._module, name, value)


def imitate(lacks: Sequence[str], has: Mapping[str, Any]) -> None:
    """From now on, let what `SEEING` names import modules without some of their names, and some modules not at all."""
    import_here = builtins.__import__
    altered: dict[str, tuple[set[str], dict[str, Any]]] = {}
    for module, _, name in (each.rpartition(".") for each in lacks):
        altered.setdefault(module, (set(), {}))[0].add(name)
    for each, value in has.items():
        module, _, name = each.rpartition(".")
        altered.setdefault(module, (set(), {}))[1][name] = value
    if "EpollSelector" in altered.get("selectors", ((), {}))[0]:  # then another one is the default
        kinds = (kind for kind in ("PollSelector", "SelectSelector") if kind not in altered["selectors"][0])
        altered["selectors"][1]["DefaultSelector"] = getattr(selectors, next(kinds))
    missing, made = altered.pop("", (set[str](), {}))[0], dict[str, Elsewhere]()

    def import_elsewhere(name: str, scope: Mapping[str, object] | None = None, *args: Any, **more: Any) -> ModuleType:
        seeing = str((scope or {}).get("__name__")).partition(".")[0] in SEEING
        if seeing and name in missing:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        module: ModuleType = import_here(name, scope, *args, **more)
        if not seeing or module.__name__ not in altered:
            return module
        return made.setdefault(module.__name__, Elsewhere(module, *altered[module.__name__]))

    builtins.__import__ = import_elsewhere


if imitated := os.environ.get("IMITATED_SYSTEM"):
    imitate(*json.loads(imitated))
