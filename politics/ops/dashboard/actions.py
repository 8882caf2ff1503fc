"""The actions of the page. Each returns a sentence that tells the operator what it has done."""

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
    """The actions on a store, and perhaps on a database of jobs. They do I/O, and any thread may call them."""

    def __init__(self, register: Register, admin: JobAdmin | None = None) -> None:
        self._register, self._admin = register, admin

    def do(self, what: str, name: str) -> str:
        """Do the action `what` to the group or the queue `name`.

        Raises:
            ElectionError: it cannot be done, or the store or the database does not answer; the message says which.
        """
        match what:
            case "resign":
                asked = ask_to_resign(self._register, name)
                return f"Asked {asked} to hand over." if asked else "Nobody leads, so nobody was asked."
            case "run":
                give_orders(self._register, name, {TRIGGER: secrets.token_hex(4)}, scheduled=True)
                return "Ordered. Whoever leads runs it once, after what runs now."
            case "pause":
                give_orders(self._register, name, {PAUSED: True})
                return "Paused. What comes due is skipped until you resume."
            case "resume":
                give_orders(self._register, name, {PAUSED: None})
                return "Resumed. It goes on with what comes due next."
            case "retry jobs" | "pause jobs" | "resume jobs" if self._admin:
                return self._do_to_jobs(self._admin, what, name)
        raise BadPolicy(f"there is no action {what!r}")

    def _do_to_jobs(self, admin: JobAdmin, what: str, queue: str) -> str:
        if what == "retry jobs":
            count = sum(admin.retry_dead(queue))
            return f"{count} wait again." if count != 1 else "One waits again."
        admin.pause(queue, what == "pause jobs")
        return "Paused. Nobody begins jobs of this queue." if what == "pause jobs" else "Resumed."
