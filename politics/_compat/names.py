"""Deprecated names of `politics.worker`, for type checkers. At run time they come from `tables.RENAMED`."""

from politics.scheduling.scheduler import Scheduler

__all__ = ["Scheduler"]
