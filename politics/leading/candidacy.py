"""`Candidacy`: what a process needs in order to campaign for a lease, and to show its peers that it does."""

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, TypedDict

from election import BadPolicy, Candidate, LeasePolicy, Register
from election.candidate import reserve_time_to_stop
from election.durations import Duration
from election.events import OnEvent
from election.observation import Observation
from election.runtime.greenlets import real_threads
from election.runtime.loggers import warn_once
from politics.name_clash import check_name_clash
from politics.runtime.loggers import guarded_logger
from politics.settings import find_store, heartbeat
from politics.worker.yielding import keeps_failing

if TYPE_CHECKING:
    from politics.peers.membership import Membership

log = guarded_logger("politics")

Observe = Callable[[], Observation | None]
"""Returns what the process knows about its lease. It is called on other threads."""


class Options(TypedDict, total=False):
    """The keyword arguments shared by `lead`, `run_while_leading`, `Shared`, `feed` and the integrations."""

    store: str | Register | None
    """The store's URL, or a `Register`. Defaults to `$POLITICS_STORE`. One of them is required."""
    servers: Sequence[str] | None
    """memcached servers as `host:port`, instead of `store`."""
    lease_ttl: Duration
    """Seconds until an unresponsive leader is replaced (default 10). It must be the same in every process."""
    fast_failover: bool
    """Replace a leader that has died on this host immediately (default `False`). Its child processes and requests in
    flight then get no time to finish. Linux only. `Shared`, `feed` and `items` reject it."""
    on_event: OnEvent | None
    """Called with each `Event` on the thread that emits it. It must not block."""


class Candidacy:
    """A store's connection, a `Candidate` and its announcement. The constructor does no I/O.

    One `LeaderLoop` uses it at a time. `work_while_leading` has a new loop for each term, and passes its candidacy from
    one to the next, so that its peers see one member that stays.
    """

    def __init__(self, name: str, policy: LeasePolicy, options: Options) -> None:
        self._name = name
        self._policy = policy
        self._options = options
        self._in_use = threading.Lock()
        self._register: Register | None = None
        self._candidate: Candidate | None = None
        self._observe: Observe | None = None
        self.is_long_running = False
        """Whether the lease should have a leader at all times, unlike the lease of a `lead` block or a feed."""
        self.announces = False
        self.reserves_time_to_stop = False
        """Whether challengers wait half a lease longer, because the work is stopped only once the lease has expired."""
        self.outlives_loop = False
        """Whether its owner calls `close`. Otherwise it is closed when its loop ends."""
        self.membership: Membership | None = None

    @contextlib.contextmanager
    def campaigning(self, observe: Observe) -> Iterator[tuple[Register, Candidate]]:
        """Open the store and announce the candidate, unless an earlier loop has. Waits for that loop to end."""
        with self._in_use:
            self._observe = observe
            try:
                yield self._open()
            except BaseException:  # for example, the store has refused our password
                self._close()
                raise
            finally:
                self._observe = None  # it would keep the loop alive, and with it the task of a closed event loop
            if not self.outlives_loop:
                self._close()

    def close(self) -> None:
        """Withdraw the announcement and close the store, once no loop uses them."""
        with self._in_use:
            self._close()

    def _open(self) -> tuple[Register, Candidate]:
        if self._register is None or self._candidate is None:
            self._register = find_store(self._options.get("store"), self._options.get("servers"))
            on_event = self._options.get("on_event")
            self._candidate = Candidate(self._register, self._name, self._policy, on_event=on_event)
            if self.reserves_time_to_stop:
                reserve_time_to_stop(self._candidate, lambda _note: True)
            if self.announces:
                closes = self._owns_register()
                self.membership = join_group(self._candidate, self._register, self._observation, closes=closes)
        return self._register, self._candidate

    def _observation(self) -> Observation | None:
        observe = self._observe
        candidate = self._candidate
        if observe:
            return observe()
        return candidate.observation(None) if candidate else None

    def _owns_register(self) -> bool:
        return self._register is not self._options.get("store")  # the application's own may have other users

    def _close(self) -> None:
        if self.membership:
            self.membership.leave()
        if self._register is not None and self._owns_register():
            self._register.close()
        self.membership = None
        self._register = None
        self._candidate = None


def check_bool(value: object, setting: str) -> bool:
    """Return `value`, or raise `BadPolicy` unless it is a bool. A string such as `"false"` would count as true."""
    if not isinstance(value, bool):
        raise BadPolicy(f"{setting} must be True or False, not {value!r}")
    return value


def check_announce(announce: object, setting: str) -> None:
    """Raise `BadPolicy` for a setting with which `join_group` would fail later, on another thread."""
    if check_bool(announce, setting):
        heartbeat()


def join_group(candidate: Candidate, register: Register, observe: Observe, *, closes: bool) -> "Membership | None":
    """Announce a long-running leader or its standby. Return None if the application has its own `discovery` module.

    Args:
        candidate, register, closes: see `Membership`.
        observe: see `Observe`.
    """
    try:
        check_name_clash("discovery")
    except ImportError as exc:
        warn_once(log, "peer discovery is unavailable, but elections still work: %s, or pass announce=False", str(exc))
        return None
    from politics.peers.membership import Membership  # deferred, because it loads mDNS

    membership = Membership(candidate, register, closes=closes)
    # Greenlets share a thread. Beside the event loop of mDNS, the application's own and Django's ORM would not run.
    membership.uses_mdns = real_threads() is None
    membership.join(lambda: {candidate.name: observe()}, keeps_failing)
    return membership
