"""`LeaderLoop`: a thread that campaigns for a lease, calls a function while it holds the lease, and releases it."""

import logging
import threading
from collections.abc import Callable, Sequence
from typing import TypedDict, Unpack

from election import Candidate, LeadershipLost, LeasePolicy, LeaseTerm, Register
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
from election.validation import check_number
from politics.runtime.time_limits import TIME_LIMIT_EXCEEDED, WorkAbandoned, WorkDeadline
from politics.runtime.user_code import user_code
from politics.runtime.validation import check_time_limit
from politics.settings import find_store
from politics.worker.campaign import LeaseRun

log = logging.getLogger("politics")

MAX_BACKOFF_SECONDS = 60.0
"""The longest backoff between a failure and the next campaign."""

DEFAULT_GRACE_SECONDS = 10.0

Govern = Callable[[LeaseTerm], object]
"""Called with each term on the loop's thread. The lease is released when it returns."""


class Options(TypedDict, total=False):
    """The keyword arguments shared by `lead`, `run_while_leading`, `Shared`, `feed` and the integrations."""

    store: str | Register | None
    """The store's URL, or a `Register`. Defaults to `$POLITICS_STORE`, or else a per-user file on this host."""
    servers: Sequence[str] | None
    """memcached servers as `host:port`, instead of `store`."""
    lease_ttl: Duration
    """Seconds until an unresponsive leader is replaced (default 10). It must be the same in every process."""
    on_event: OnEvent | None
    """Called with each `Event` on the thread that emits it. It must not block."""


def check_options(options: Options) -> None:
    """Raise `TypeError` for keyword arguments that are not in `Options`."""
    if unknown := options.keys() - Options.__annotations__.keys():
        supported = ", ".join(Options.__annotations__)
        raise TypeError(f"Unknown option {', '.join(sorted(unknown))}. Supported: {supported}")


class LeaderLoop(LeaseRun):
    """Campaigns for a lease until it is stopped, and calls `govern` with each term that it wins.

    If `govern` raises, the error is logged, the lease is released, and the next campaign starts after an exponential
    backoff. The constructor does no I/O. All members are thread-safe.

    Args:
        name: the lease name; printable, at most 80 bytes.
        govern: called with each term. It must return once `term.lost` is set.
        grace: seconds that `govern` has to return at shutdown.
        plan: called on every read of the lease; see `Plan`.
        ended: called on the loop's thread as it exits; it should check `failure`. Without it, failures are logged.
        time_limit: seconds until `term.lost` is set; None for no limit.
        options: see `Options`.

    Raises:
        BadPolicy: the name or a duration is invalid.
        TypeError: an option is unknown.
    """

    work = "what runs"  # unused, but public in released versions; log messages use `job_label`

    def __init__(
        self,
        name: str,
        govern: Govern,
        *,
        grace: Duration = DEFAULT_GRACE_SECONDS,
        plan: Plan = lambda _view: {CONTINUOUS_KEY: True},
        ended: Callable[[], object] | None = None,
        time_limit: Duration | None = None,
        **options: Unpack[Options],
    ) -> None:
        check_options(options)
        grace = total_seconds(grace)
        check_number(grace, "grace", maximum=threading.TIMEOUT_MAX)
        super().__init__(check_name(name), grace, SystemClock())
        self.policy = LeasePolicy(ttl=options.pop("lease_ttl", 10.0))
        self._govern, self._planner, self._ended, self._options = govern, plan, ended, options
        self._failures, self._limit = 0, check_time_limit(total_seconds(time_limit))
        self.store = ""
        """The store's URL without its password, set after `begin`. Empty for a `Register` that has no URL."""

    # Campaign thread.

    def _main(self) -> None:
        store = self._options.get("store")
        register = find_store(store, self._options.get("servers"))
        self.store = address_of(register)
        try:
            self._candidate = Candidate(register, self.group, self.policy, on_event=self._options.get("on_event"))
            self._campaign()
        finally:
            if register is not store:  # never close a store that the caller passed in
                register.close()

    def _plan(self, view: View) -> Note | None:
        return self._planner(view)

    def _serve(self, lead: LeaseTerm) -> float:
        reason, failures, self._failures = "", self._failures, 0
        try:
            with self._holding(lead):
                log.info("%s: elected leader (fence %d)", self.group, lead.fence)
                try:
                    with user_code(), self._watch(lead):
                        self._govern(lead)
                except LeadershipLost as exc:
                    log.info("%s", exc)
                    if not lead.lost.is_set():  # another lease was lost: back off, or this would spin
                        self._failures = failures + 1
                except WorkAbandoned:
                    log.warning("%s: the abandoned job has finished", self.group)
                except Exception:
                    log.exception("%s: the job failed; releasing the lease", self.group)
                    self._failures = failures + 1
                finally:
                    reason = lead.reason  # resigning overwrites it
        finally:
            log.info("%s: leadership ended (fence %d): %s", self.group, lead.fence, reason or "released")
        if self._failures:
            return backoff(self._failures, self._rng(), first=2 * self.policy.poll, longest=MAX_BACKOFF_SECONDS)
        return 1.2 * self.policy.poll  # after a requested handover, let the other candidates poll first

    def _watch(self, lead: LeaseTerm) -> WorkDeadline:
        def give_up(_seconds: float, where: str) -> None:
            log.error(
                "%s: %s and the job is still running; releasing the lease%s", self.group, TIME_LIMIT_EXCEEDED, where
            )
            self._abandon(lead)

        grace = self.grace or DEFAULT_GRACE_SECONDS  # the zero grace of `lead` applies only at shutdown
        return WorkDeadline(self._watchdog, lead, limit=self._limit, grace=grace, give_up=give_up)

    def _log_failure(self, exc: BaseException) -> None:
        if not (self._ended or self.foreground):
            unexpected = not isinstance(exc, SystemExit | ElectionError)  # these errors need no traceback
            log.critical("%s: stopped campaigning: %s", self.group, exc, exc_info=unexpected)

    def _end(self) -> None:
        if self._ended:
            self._ended()


Standing = LeaderLoop
"""The former name of `LeaderLoop`, which is public and stays supported."""


def wait_until_near_expiry(term: LeaseTerm, margin: float) -> None:
    """Wait until `term.lost` is set, or fewer than `margin` seconds of the lease remain."""
    while (seconds := term.remaining() - margin) > 0 and not term.lost.wait(seconds):
        pass
