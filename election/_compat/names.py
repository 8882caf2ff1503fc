"""Deprecated names of the `election` package, for type checkers. At run time they come from `tables.RENAMED`."""

from election.candidate import Leader, Plan
from election.clock import Clock, SystemClock
from election.errors import BadRecord, BadStoreURL
from election.events import EventKind, OnEvent
from election.record import Record, State
from election.rules import View
from election.term import LeaseTerm, Note

__all__: list[str] = [
    "BadAddress",
    "BadRecord",
    "Clock",
    "Kind",
    "Leader",
    "Note",
    "OnEvent",
    "Plan",
    "Record",
    "State",
    "SystemClock",
    "Term",
    "View",
]

BadAddress = BadStoreURL
Kind = EventKind
Term = LeaseTerm
