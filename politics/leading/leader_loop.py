"""`Standing`: campaigns for a lease, calls a function while it holds the lease, and hands it over."""

import logging
import threading
from collections.abc import Callable, Sequence
from typing import TypedDict, Unpack

from election import BadPolicy, Candidate, LeadershipLost, LeasePolicy, LeaseTerm, Register
from election.candidate import Plan
from election.clock import SystemClock
from election.durations import Duration, total_seconds
from election.errors import ElectionError
from election.events import OnEvent
from election.locks.rules import CONTINUOUS_KEY
from election.record import check_name
from election.retries import backoff
from election.rules import View
from election.stores import address_of
from election.term import Note
from politics.runtime.time_limits import TIME_LIMIT_EXCEEDED, WorkAbandoned, WorkDeadline
from politics.runtime.user_code import close_stale_django_connections
from politics.runtime.validation import check_time_limit
from politics.settings import find_store
from politics.worker.campaign import LeaseRun

log = logging.getLogger("politics")

LONGEST_PAUSE = 60.0
"""Seconds between a failure and the next campaign, at most."""

GRACE = 10.0
"""Seconds that what runs may take to end."""

Govern = Callable[[LeaseTerm], object]
"""Called with each term, on the thread of the `Standing`. The lease is handed over when it has returned."""


class Options(TypedDict, total=False):
    """Keyword arguments of all that leads under a name: `lead`, `run_while_leading`, `Shared`, `feed` and others."""

    store: str | Register | None
    """The store's URL, or a `Register`. Default: `$POLITICS_STORE`, else a file of this user, which elects a leader of
    this machine."""
    servers: Sequence[str] | None
    """memcached servers, each `host:port`, instead of `store`."""
    lease_ttl: Duration
    """Seconds after which a silent leader is replaced (10); the same for all who use this name."""
    on_event: OnEvent | None
    """Called with each `Event`, in the thread in which it happens. It must return at once."""


OPTIONS = tuple(Options.__annotations__)


class Standing(LeaseRun):
    """Campaigns for a lease, again and again until it is told to stop, and calls `govern` with each term that it wins.

    If `govern` raises, that is logged, the lease is handed over, and the next campaign begins after a pause that grows
    with each failure. Constructing it does no I/O. All members may be used from any thread.

    Args:
        name: the lease; printable, at most 80 bytes.
        govern: see `Govern`. `term.lost` is set when it must return.
        grace: seconds that `govern` may take to return when the process ends.
        plan: see `Plan`; called at each look at the lease.
        ended: called at the end, on the thread; look at `failure` then. Without it, a failure is logged.
        time_limit: seconds that a term may last; None: as long as it can. Then `term.lost` is set.
        options: see `Options`.

    Raises:
        BadPolicy: the name or the timings cannot work.
        TypeError: there is no such option.
    """

    work = "what runs"

    def __init__(
        self,
        name: str,
        govern: Govern,
        *,
        grace: Duration = GRACE,
        plan: Plan = lambda _view: {CONTINUOUS_KEY: True},
        ended: Callable[[], object] | None = None,
        time_limit: Duration | None = None,
        **options: Unpack[Options],
    ) -> None:
        if unknown := options.keys() - set(OPTIONS):
            raise TypeError(f"there is no option {', '.join(sorted(unknown))}: there are {', '.join(OPTIONS)}")
        grace = total_seconds(grace)
        if isinstance(grace, bool) or not isinstance(grace, int | float) or not 0 <= grace <= threading.TIMEOUT_MAX:
            raise BadPolicy(f"grace must be a number of seconds, not {grace!r}")
        super().__init__(check_name(name), grace, SystemClock())
        self.policy = LeasePolicy(ttl=options.pop("lease_ttl", 10.0))
        self._govern, self._decide, self._ended, self._options = govern, plan, ended, options
        self._failures, self._limit = 0, check_time_limit(total_seconds(time_limit))
        self.store = ""
        """The URL of the store without its password, from `begin` on; "" if it is a `Register` without one."""

    # What follows is called on the thread.

    def _main(self) -> None:
        store = self._options.get("store")
        register = find_store(store, self._options.get("servers"))
        self.store = address_of(register)
        try:
            self._candidate = Candidate(register, self.group, self.policy, on_event=self._options.get("on_event"))
            self._campaign()
        finally:
            if register is not store:  # otherwise it is the caller's, and may have other users
                register.close()

    def _plan(self, view: View) -> Note | None:
        return self._decide(view)

    def _serve(self, lead: LeaseTerm) -> float:
        reason, failures, self._failures = "", self._failures, 0
        try:
            with self._holding(lead):
                log.info("%s: elected leader (fence %d)", self.group, lead.fence)
                close_stale_django_connections()
                try:
                    with self._watch(lead):
                        self._govern(lead)
                except LeadershipLost as exc:
                    log.info("%s", exc)
                    if not lead.lost.is_set():  # it was another lease: without a pause we would be elected at once
                        self._failures = failures + 1
                except WorkAbandoned:
                    log.warning("%s: what ran has ended at last", self.group)
                except Exception:
                    log.exception("%s: failed, and hands over", self.group)
                    self._failures = failures + 1
                finally:
                    reason = lead.reason  # why it was to stop, which is not known any more once it has resigned
        finally:
            log.info("%s: leadership ended (fence %d): %s", self.group, lead.fence, reason or "it was given up")
        if self._failures:
            return backoff(self._failures, self._rng(), first=2 * self.policy.poll, longest=LONGEST_PAUSE)
        return 1.2 * self.policy.poll  # somebody may have asked for this lease: let the others look first

    def _watch(self, lead: LeaseTerm) -> WorkDeadline:
        def give_up(_seconds: float, where: str) -> None:
            log.error("%s: %s, and something still runs: hands over%s", self.group, TIME_LIMIT_EXCEEDED, where)
            self._abandon(lead)

        grace = self.grace or GRACE  # `lead` leaves none when the process ends
        return WorkDeadline(self._watchdog, lead, limit=self._limit, grace=grace, give_up=give_up)

    def _log_failure(self, exc: BaseException) -> None:
        if not (self._ended or self.foreground):
            unexpected = not isinstance(exc, SystemExit | ElectionError)  # an error of ours says all in a sentence
            log.critical("%s: does not campaign any more: %s", self.group, exc, exc_info=unexpected)

    def _end(self) -> None:
        if self._ended:
            self._ended()


def wait_until_ending(term: LeaseTerm, margin: float) -> None:
    """Wait until `term.lost` is set, or fewer than `margin` seconds of the lease remain."""
    while (seconds := term.remaining() - margin) > 0 and not term.lost.wait(seconds):
        pass
