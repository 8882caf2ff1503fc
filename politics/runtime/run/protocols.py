"""What the runtime needs from the term that user code runs under."""

from typing import Protocol

from election.clock import LostEvent


class WorkTerm(Protocol):
    """The part of `politics.Term` that the runtime uses."""

    @property
    def name(self) -> str: ...

    @property
    def label(self) -> str: ...

    @property
    def lost(self) -> LostEvent: ...

    def remaining(self) -> float: ...

    def check(self) -> None: ...
