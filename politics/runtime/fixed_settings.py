"""`FixedSettings`: the settings that a worker keeps for life, although each start reads the others again."""

import inspect
from collections.abc import Collection, Mapping
from typing import Any

from election.register import is_register
from election.stores.descriptions import address_of
from election.stores.urls.passwords import redacted
from politics.runtime.mistakes.ignored_settings import fingerprint, reject_ignored


class FixedSettings:
    """The values of a worker's fixed settings. An attribute that tries to change one is refused.

    There are two kinds:

    - The attributes `group`, `store` and `servers`. A job that assigns one for its own use must not move the lease.
    - Settings that are only constructor arguments. An attribute of the same name is the application's own.

    The mappings are replaced, never changed in place, so that a copy is independent.
    """

    values: Mapping[str, Any] = {}
    _arguments: frozenset[str] = frozenset()
    _attributes: Mapping[str, object] = {}
    """The worker's attribute of each name, when this process first saw it."""

    def add_attributes(self, worker: object, values: Mapping[str, object]) -> None:
        """Fix settings that were read from the worker's attributes."""
        self.values = {**self.values, **values}
        self._watch(worker)

    def add_arguments(self, worker: object, values: Mapping[str, object]) -> None:
        """Fix settings that are only arguments. They override the attributes that the worker has so far."""
        self._arguments = self._arguments.union(values)
        self._attributes = {name: seen for name, seen in self._attributes.items() if name not in values}
        self.add_attributes(worker, values)

    def is_changed_by(self, name: str, value: object) -> bool:
        """Return whether `name` is a fixed setting, and `value` is not its value."""
        return name in self.values and fingerprint(value) != fingerprint(self.values[name])

    def check(self, worker: object, given: Collection[str]) -> None:
        """Raise `BadPolicy` if the worker has an attribute or a property that a start would ignore.

        Args:
            worker: the worker that is starting.
            given: the arguments that were passed. They override a property.
        """
        self._watch(worker)
        for name in self.values:
            has_changed = self._observe(worker, name) != self._attributes[name]
            if has_changed and self.is_changed_by(name, getattr(worker, name, None)):
                reject_ignored(worker, name, explain_late_change(name))
        for name in sorted(self._arguments.difference(given)):
            if not hasattr(inspect.getattr_static(worker, name, None), "__get__"):
                continue  # the constructor has checked plain attributes
            value = getattr(worker, name, self.values[name])
            if not callable(value) and self.is_changed_by(name, value):  # a method cannot be meant as a setting
                reject_ignored(worker, name, f"pass {name}= to the constructor")

    def _watch(self, worker: object) -> None:
        unseen = self.values.keys() - self._attributes.keys()
        self._attributes = {**self._attributes, **{name: self._observe(worker, name) for name in unseen}}

    def _observe(self, worker: object, name: str) -> object:
        """Return a summary of an attribute that stays equal for as long as the attribute means the same."""
        attribute = inspect.getattr_static(worker, name, None)
        if name in self._arguments or not hasattr(attribute, "__get__"):
            return fingerprint(attribute)
        # A property may return a new connection or a new password for the same store.
        value = getattr(worker, name)
        return address_of(value) if is_register(value) else fingerprint(redacted(value))

    def __getstate__(self) -> dict[str, object]:
        """Leave the attributes out. Another process has its own class, but must use this one's values."""
        return {"values": self.values, "_arguments": self._arguments}


def explain_late_change(name: str) -> str:
    """Return why an attribute does not change the fixed setting `name`, and what to write."""
    return f"it was changed after __init__. Pass {name}= to the constructor"
