"""Griffe extension that selects and orders the members shown in the API reference."""

from griffe import Class, Extension, Module

FIRST = ["TokenWorker", "Scheduler", "Lock", "Registry", "Term"]
BUILT_IN_STORES_ONLY = ("started_clean", "loss_fingerprint", "generation_alias", "loss_reason", "missing_permissions")
"""The methods of `Register` that a custom store does not implement."""


class Reference(Extension):
    """Hide dunder members, and list the names that every user needs first."""

    def on_class_members(self, *, cls: Class, **_: object) -> None:
        """Drop dunder members and tests, which the `public` filter would show. `__init__` supplies the signature."""
        for name, member in list(cls.members.items()):
            if name.startswith("test_") or name in BUILT_IN_STORES_ONLY or (member.is_special and name != "__init__"):
                cls.del_member(name)

    def on_module_members(self, *, mod: Module, **_: object) -> None:
        """Move `FIRST` to the front of `politics.__all__`, which the source keeps sorted."""
        if mod.path == "politics":
            mod.exports = [*FIRST, *(name for name in mod.exports if name not in FIRST)]
