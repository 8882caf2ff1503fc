"""Refuses a name that is a member of a `class Names(str, Enum)`, where it would not be stored by its value.

Such a member equals its value, `stock`, but an f-string turns it into `Names.STOCK`. We cannot convert it, because
stored records and the leases of running processes have that text.
"""

import enum

from election.errors import BadPolicy


def reject_enum_names(*names: object) -> None:
    """Raise `BadPolicy` for such a member. Call this only where the names are formatted to be stored."""
    for name in names:
        if isinstance(name, enum.Enum) and isinstance(name, str) and format(name) != name:
            raise BadPolicy(
                f"This enum member would be stored as {format(name)!r}, so it would not exclude a process or command "
                f"that uses {name.value!r}. Pass its .value. That starts a new record, so first stop all processes "
                "that use the member"
            )
