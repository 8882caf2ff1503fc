"""Griffe extension that selects and orders the members shown in the API reference."""

from griffe import Class, Extension, Module

FIRST = ["TokenWorker", "Term"]


class Reference(Extension):
    """Hide dunder members, and list the names that every user needs first."""

    def on_class_members(self, *, cls: Class, **_: object) -> None:
        """Mark dunder members as private, since the `public` filter would show them."""
        for member in cls.members.values():
            if member.is_special:
                member.public = False

    def on_module_members(self, *, mod: Module, **_: object) -> None:
        """Move `FIRST` to the front of `politics.__all__`, which the source keeps sorted."""
        if mod.path == "politics":
            mod.exports = [*FIRST, *(name for name in mod.exports if name not in FIRST)]
