"""`Shared`: one object for many processes. One of them is elected to serve it, and all call it.

The record of the lease says where the object is served. Each candidate looks at the record anyway, so clients are
candidates, too. Those without `server` never take the lease. They need neither multicast nor a registry.

The process that serves calls the object as the others do, through its own port. So an argument that cannot travel fails
already while you run a single process.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any, Generic, TypeVar, Unpack, cast

from discovery.addresses import store_hosts
from discovery.errors import BadAddress, RequestCanceled
from discovery.remote.address import Address
from discovery.remote.proxy import Proxy
from election import LeaseTerm, StoreUnavailable
from election.clock import SystemClock
from election.durations import Duration
from election.record import State
from election.retries import LogThrottle
from election.rules import View
from politics.leading.leader_loop import Options, Standing
from politics.leading.lease_server import LeaseServer, address_in, written
from politics.leading.shared_client import Place, SharedCalls
from politics.leading.shared_server import Serving, SharedEndpoint
from politics.runtime.daemon import process
from politics.runtime.run import stop_runs
from politics.runtime.validation import check_plain_callables

log = logging.getLogger("politics")

T = TypeVar("T")

SERVED_AT = "shared"
"""The key in the lease's metadata for the address where the object is served."""
SETTLE = 3
"""Polls that the other processes have, from the beginning of a term, to hear of it and connect."""


class Shared(Generic[T]):
    """One object that many processes use, of which one serves it: `with Shared("inbox", Inbox) as inbox: …`.

    Every process does the same. One is elected, calls `server`, and serves the object that this returns. In each
    process the block gets a proxy, whose calls go to the process that serves now. The object lives in that process, and
    is lost with it: the next leader begins with what its own `server` returns. If a process is elected again and nobody
    else has served meanwhile, it goes on with the same object.

    A call to a server that has gone is made again at the next one if it was certainly not executed. Otherwise it raises
    `discovery.errors.ConnectionLost`. While nobody serves, calls wait.

    If the block ends and this process serves, it goes on until the blocks of all others have ended too. If an error
    ends the block, Ctrl-C included, this process hands over at once. The block is entered once. The idea is Starfish's.

    Args:
        name: what is shared: the name of the lease; printable, at most 80 bytes.
        server: makes the object; None: this process never serves.
        grace: seconds that calls which run here may take when we hand over (10).
        options: `store`, `servers`, `lease_ttl`, `on_event`; see `Options`.

    Raises:
        BadPolicy: the name or the times cannot work, or calling `server` would run nothing. The block raises it if
            this machine has nothing of what `$POLITICS_INTERFACES` names.
    """

    def __init__(
        self,
        name: str,
        server: Callable[[], T] | None = None,
        *,
        grace: Duration = 10.0,
        **options: Unpack[Options],
    ) -> None:
        check_plain_callables(repr(name), [("server", server)])
        self._make, self._name = server, name
        self._standing = Standing(name, self._govern, grace=grace, plan=self._plan, ended=self._end, **options)
        self._finished: Callable[[], None] = lambda: None
        self._server = LeaseServer(self._standing.policy)
        self._endpoint = SharedEndpoint(self._server.id)
        self._calls = SharedCalls(name, self._server.client, self._standing.policy)
        self._trouble = LogThrottle(log, SystemClock())
        self._made: tuple[int, Any] = 0, None  # the object that we have served, and with which fence
        self._fences: list[int] = []  # of the leaders that we have seen since the record was lost

    def process(self) -> None:
        """Serve the object whenever this process is elected, until SIGTERM or SIGINT. It is used in other processes.

        Raises:
            BadStoreURL, StoreUnusable: the store cannot be used, and waiting would not help.
        """

        def begin(finished: Callable[[], None]) -> Standing:
            self._finished = finished
            self._begin()
            return self._standing

        try:
            process([begin])
        finally:
            self._server.close()

    def __enter__(self) -> T:
        self._begin()
        self._calls.begin()
        return cast(T, Proxy(self._calls, Address(self._name, "shared", 0)))

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        reason = "its client has ended"
        try:
            try:
                self._calls.close(RequestCanceled(f"the block in which {self._name!r} was shared has been left"))
                if kind is None and (serving := self._endpoint.serving):
                    serving.wait_until_alone(SETTLE * self._standing.policy.poll)
            finally:
                stop_runs([self._standing], reason)
        except BaseException:  # a signal that raises: the second one does not wait any longer
            stop_runs([self._standing], reason, grace=0.0)
            raise
        finally:
            self._server.close()
        if kind is None and self._standing.failure:
            raise self._standing.failure

    def _begin(self) -> None:
        if self._make:
            self._server.serve(self._endpoint)
        self._standing.begin()

    # What follows is called on the thread that campaigns.

    def _plan(self, view: View) -> Mapping[str, Any] | None:
        """Take note of which process serves. Stand by if this one has no `server`."""
        record = view.record
        if record is None or record.state is State.VACANT:
            self._fences.clear()
            hope = f"this process may be elected within {self._standing.policy.ttl:g} s" if self._make else "start one"
            self._calls.rumour = f"nobody serves it; {hope}"
        else:
            if record.fence not in self._fences:
                self._fences = [*self._fences[-1:], record.fence]
            address, who = address_in(record.note, SERVED_AT), f"{record.host}:{record.pid}"
            self._calls.rumour = f"{who} served it last" if address else f"{who} leads, and has not served anything"
            if record.state is State.HELD and address:
                self._hear(address, record.fence)
        return {} if self._make else None

    def _hear(self, address: str, fence: int) -> None:
        try:
            self._calls.hear(Place(Address.parse(address), fence))
        except BadAddress as exc:
            if self._trouble.due(address):
                log.warning("%s: the record does not say where it is served: %s", self._name, exc)

    def _govern(self, term: LeaseTerm) -> None:
        """Serve the object until the lease is to be handed over, or is lost."""
        target = self._object(term)
        term.check()
        self._server.toward = store_hosts(self._standing.store)  # all clients reach the store
        serving = self._endpoint.serving = Serving(term, target, self._endpoint.object_id)
        try:
            try:
                term.proclaim(lambda _now: written(SERVED_AT, self._server.address))
            except StoreUnavailable as exc:
                log.info("%s: the others hear of this with the next renewal: %s", self._name, exc)
            self._hear(self._server.address, term.fence)
            log.info("%s: served here", self._name)
            while not term.lost.wait(term.policy.renew_every):
                self._hear(self._server.address, term.fence)  # our own calls go there, too
        finally:
            serving.close(self._standing.grace)
            self._endpoint.serving = None

    def _object(self, term: LeaseTerm) -> Any:
        """Return what is served: the object of our last term, if nobody else has served since; otherwise a new one."""
        assert self._make
        fence, target = self._made
        if [fence] != [seen for seen in self._fences if seen != term.fence][-1:]:
            target = self._make()
            if target is None:
                raise SystemExit(f"{self._name}: server() has returned None: let it return the object to share")
        self._made = term.fence, target
        return target

    def _end(self) -> None:
        self._calls.close(self._standing.failure or RequestCanceled(f"{self._name}: this process is told to stop"))
        self._finished()
