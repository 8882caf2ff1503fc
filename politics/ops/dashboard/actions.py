"""The actions that an operator can trigger from the dashboard."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING

from election import Register, ask_to_resign
from election.errors import BadPolicy
from politics.ops.overview.control import give_orders
from politics.worker.agenda import PAUSED, TRIGGER

if TYPE_CHECKING:
    from politics.jobs.admin import JobAdmin


class Actions:
    """Runs actions against the store and the optional job database. Thread-safe, and blocks on I/O."""

    def __init__(self, register: Register, admin: JobAdmin | None = None) -> None:
        self._register, self._admin = register, admin

    def do(self, what: str, name: str) -> str:
        """Apply `action` to the group or queue `name`, and return a confirmation for the operator.

        Raises:
            ElectionError: The action is invalid, or the store or database is unreachable.
        """
        match what:
            case "resign":
                asked = ask_to_resign(self._register, name)
                return f"Asked {asked} to hand over." if asked else "The group has no leader."
            case "run":
                give_orders(self._register, name, {TRIGGER: secrets.token_hex(4)}, scheduled=True)
                return "Triggered. The leader runs the job once, after any current run."
            case "pause":
                give_orders(self._register, name, {PAUSED: True})
                return "Paused. Scheduled runs are skipped until you resume."
            case "resume":
                give_orders(self._register, name, {PAUSED: None})
                return "Resumed. The job continues with its next scheduled run."
            case "retry jobs" | "pause jobs" | "resume jobs" if self._admin:
                return self._do_to_jobs(self._admin, what, name)
        raise BadPolicy(f"Unknown action {what!r}")

    def _do_to_jobs(self, admin: JobAdmin, what: str, queue: str) -> str:
        if what == "retry jobs":
            count = sum(admin.retry_dead(queue))
            return f"Requeued {count} job{'' if count == 1 else 's'}."
        admin.pause(queue, what == "pause jobs")
        return "Paused. Workers will not start jobs from this queue." if what == "pause jobs" else "Resumed."
