"""`Shared`: one object used by many processes. The elected process serves it, and all of them call it.

The lease record holds the object's address. Every client polls the record as a candidate, and those without a `server`
never take the lease, so neither multicast nor a registry is needed.

The serving process also calls the object through its own port. So an argument that cannot be serialized fails even in a
single-process test.
"""

from collections.abc import Callable
from types import TracebackType
from typing import Any, Unpack, cast

from discovery.addresses import store_hosts
from discovery.errors import BadAddress, RequestCanceled
from discovery.remote.address import Address
from discovery.remote.proxy import Proxy
from election import LeaseTerm, StoreUnavailable
from election.clock import SystemClock
from election.lease import reject_fast_failover
from election.record import Record, State
from election.retries import LogThrottle
from election.rules import View
from election.stores.urls.secret_url import hide_passwords
from election.term import Note
from election.values.durations import Duration
from politics.leading.leader_loop import LeaderLoop, Options
from politics.leading.lease_server import LeaseServer, decode_address, encode_address
from politics.leading.shared_object.client import ServerLocation, SharedClient
from politics.leading.shared_object.server import ServingTerm, SharedEndpoint
from politics.runtime.foreground import process
from politics.runtime.life_cycle import stop_life_cycles
from politics.runtime.loggers import guarded_logger
from politics.runtime.mistakes.validation import check_plain_callables
from politics.runtime.processes.child_processes import working_for

log = guarded_logger("politics")


ADDRESS_KEY = "shared"
"""The metadata key for the object's address."""
CONNECT_WINDOW_POLLS = 3
"""How long the other processes have to connect after a term starts."""


class Shared[T]:
    """An object that many processes use and the elected one serves.

        with Shared("inbox", Inbox) as inbox:
            inbox.add("hello")

    The leader calls `server` and serves the result. Every process gets a proxy that forwards calls to the current
    leader. The object's state lives in the leader and is lost with it: the next leader calls `server` again. A process
    that is re-elected with no other leader in between keeps its object, unless the store has restarted.

    Calls block while there is no leader. If the leader fails during a call, the call is retried on the next leader only
    if it was certainly not executed; otherwise it raises `discovery.errors.ConnectionLost`.

    When the leader's block exits normally, it keeps serving until all other blocks have exited or it loses its lease.
    On an exception, including Ctrl-C, it hands over immediately. An instance can be entered once. Inspired by the Ruby
    gem Starfish.

    If `server` raises, the error is logged and the election is repeated. A leader that was paused and replaced rejects
    new calls, but methods that are already running continue. The proxy still works in a `finally` clause inside the
    block.

    Args:
        name: the lease name; printable, at most 80 bytes.
        server: creates the object. With None, this process is only a client.
        grace: seconds that running calls have to finish during a handover.
        options: `store`, `servers`, `lease_ttl` and `on_event`; see `Options`.

    Raises:
        BadPolicy: the name or a duration is invalid, or `server` is async or a generator. Also raised on entry if this
            host has no interface that matches `$POLITICS_INTERFACES`.
    """

    def __init__(
        self,
        name: str,
        server: Callable[[], T] | None = None,
        *,
        grace: Duration = 10.0,
        **options: Unpack[Options],
    ) -> None:
        hide_passwords(options)
        check_plain_callables(repr(name), [("server", server)])
        reject_fast_failover(options.get("fast_failover"), "Shared")
        self._factory = server
        self._name = name
        self._leader_loop = LeaderLoop(name, self._serve_term, grace=grace, plan=self._plan, ended=self._end, **options)
        self._server = LeaseServer(self._leader_loop.policy)
        self._endpoint = SharedEndpoint(self._server.id)
        self._calls = SharedClient(name, self._server.client, self._leader_loop.policy)
        self._log_throttle = LogThrottle(log, SystemClock())
        self._last_served: tuple[int, Any] = 0, None
        """The fencing token and the object of this process's last term."""
        self._fences: list[int] = []
        """The fencing tokens of the last two terms in the record, oldest first. `_track_terms` maintains it.

        `_object_for` needs the term before ours. Two are kept because the last one may already be our own.
        """
        self._was_served = False
        """Whether any process, as far as this one knows, has served the object. It only decides about a warning."""

    def process(self) -> None:
        """Serve the object whenever this process is elected, without using it, until SIGTERM or SIGINT.

        Raises:
            BadStoreURL, StoreUnusable: the store has a permanent error.
        """
        try:
            process([self._begin])
        finally:
            self._server.close()

    def __enter__(self) -> T:
        self._begin()
        self._calls.begin()
        placeholder = Address(self._name, "shared", 0)  # `Proxy` needs an address, but `SharedClient` ignores it
        return cast(T, Proxy(self._calls, placeholder))

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        reason = "its client has ended"
        # The inner `try` waits for the other clients, and then stops gracefully. The outer one stops immediately if
        # either of those waits is interrupted.
        try:
            try:
                self._calls.close(RequestCanceled(f"The `with` block of the shared object {self._name!r} has exited"))
                serving = self._endpoint.serving
                if kind is None and serving:
                    serving.wait_until_alone(CONNECT_WINDOW_POLLS * self._leader_loop.policy.poll)
            finally:
                stop_life_cycles([self._leader_loop], reason)
        except BaseException:  # interrupted by a signal: skip the grace period
            stop_life_cycles([self._leader_loop], reason, grace=0.0)
            raise
        finally:
            self._server.close()
        if kind is None and self._leader_loop.failure:
            raise self._leader_loop.failure

    def _begin(self, finished: Callable[[], None] = lambda: None) -> LeaderLoop:
        if self._factory:
            self._server.serve(self._endpoint)
        return self._leader_loop.begin(finished)

    # Campaign thread.

    def _plan(self, view: View) -> Note | None:
        """Learn from each read of the record, and decline the lease if this process has no `server`."""
        self._track_terms(view.record)
        self._track_server(view.record)
        if not self._factory:
            return None
        return self._leader_loop.streak.around({})

    def _track_terms(self, record: Record | None) -> None:
        """Remember the last two terms. If the record is lost, forget them, because anyone may have led meanwhile."""
        if record is None or record.state is State.VACANT:
            self._fences.clear()
        elif record.fence not in self._fences:
            self._fences = [*self._fences, record.fence][-2:]

    def _track_server(self, record: Record | None) -> None:
        """Direct calls to the record's server, and describe it for the log message of a call that has to wait."""
        if record is None or record.state is State.VACANT:
            advice = "start one"
            if self._factory:
                advice = f"this process may be elected within {self._leader_loop.policy.ttl:g} s"
            self._calls.server_status = f"no process is serving it; {advice}"
            return
        address = decode_address(record.note, ADDRESS_KEY)
        leader = f"{record.host}:{record.pid}"
        if not address:
            self._calls.server_status = f"{leader} is the leader but is not serving it"
            return
        self._calls.server_status = f"{leader} served it last"
        if record.state is State.HELD:
            self._follow(address, record.fence)

    def _follow(self, address: str, fence: int) -> None:
        self._was_served = True
        try:
            self._calls.follow(ServerLocation(Address.parse(address), fence))
        except BadAddress as exc:
            if self._log_throttle.due(address):
                log.warning("%s: the lease record has an invalid server address: %s", self._name, exc)

    def _serve_term(self, term: LeaseTerm) -> None:
        """Serve the object until the lease is lost or must be handed over."""
        target = self._object_for(term)
        term.check()
        self._server.toward = store_hosts(self._leader_loop.store)  # all clients reach the store
        serving = ServingTerm(term, target, self._endpoint.object_id)
        self._endpoint.serving = serving
        try:
            try:
                term.proclaim(lambda _now: encode_address(ADDRESS_KEY, self._server.address))
            except StoreUnavailable as exc:
                log.info("%s: could not publish the address; the next renewal will: %s", self._name, exc)
            self._follow(self._server.address, term.fence)
            log.info("%s: served here", self._name)
            while not term.lost.wait(term.policy.renew_every):
                # This host's address may change, and local calls use it too.
                self._follow(self._server.address, term.fence)
        finally:
            serving.close(self._leader_loop.grace)
            self._endpoint.serving = None

    def _object_for(self, term: LeaseTerm) -> Any:
        """Return the previous term's object if there was no other leader in between, or else a new one."""
        assert self._factory
        our_last_fence, target = self._last_served
        earlier_fences = [fence for fence in self._fences if fence != term.fence]
        previous_fence = earlier_fences[-1] if earlier_fences else None
        was_previous_leader = previous_fence == our_last_fence
        if not was_previous_leader:
            if self._was_served:
                log.warning("%s: serving a new object; what the last server kept only in memory is lost", self._name)
            with working_for(None):  # the object may outlive this term, and so must its child processes
                target = self._factory()
            if target is None:
                raise SystemExit(f"{self._name}: server() returned None. It must return the object to share")
        self._last_served = term.fence, target
        return target

    def _end(self) -> None:
        self._calls.close(self._leader_loop.failure or RequestCanceled(f"{self._name}: this process is stopping"))
