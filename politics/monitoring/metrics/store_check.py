"""`StoreCheck`: asks the stores for what a worker's events do not show."""

import contextlib
import threading
from collections.abc import Callable, Iterable, Mapping

from election import Register, StoreUnavailable
from election.clock import SystemClock
from election.runtime.loggers import warn_once
from politics.monitoring.metrics.groups import Metrics
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

CHECK_SECONDS = 10.0
"""How often the stores are asked whether this process may write its leases. Most answer without a request."""
RETRY_SECONDS = 1.0
"""The same while the process is not ready."""
IDENTITY_SECONDS = 30.0
"""How often each server is asked for its identity. A restart may change it, so `PoliticsTwoLeaders` waits longer."""

now = SystemClock().now


class StoreCheck:
    """Finds out whether this process could lead, although a standby only reads, and which servers it uses.

    The check has its own thread, because a probe or a scrape must not wait for the store.

    Args:
        stores: the store of each lease, by name.
        metrics: the groups whose `store_identity` to keep current.
        is_refused: returns whether the store refuses the worker. A check would then only add failed logins.
    """

    def __init__(
        self, stores: Mapping[str, Register], metrics: Iterable[Metrics], is_refused: Callable[[], bool] = lambda: False
    ) -> None:
        self.may_write = not stores
        """Whether this process may write all of its leases. During an outage the last result stands."""
        self.stop = threading.Event()
        self._is_refused = is_refused
        self._metrics = {group.group: group for group in metrics}
        self._servers: dict[int, tuple[Register, list[str]]] = {}  # by `id`: a custom register may be unhashable
        for name, store in stores.items():
            server = store.shard(name)
            _, names = self._servers.setdefault(id(server), (server, []))
            names.append(name)
        self._identify_at = dict.fromkeys(self._servers, now())
        """When to ask each server for its identity. Only a response postpones it, so a failure is retried sooner."""

    def start(self) -> None:
        """Check in the background until `stop` is set."""
        threading.Thread(target=self._run, name="politics-readiness", daemon=True).start()

    def _run(self) -> None:
        while self._servers and not self.stop.is_set():
            if self._is_refused():
                self.stop.wait(RETRY_SECONDS)
                continue
            with contextlib.suppress(StoreUnavailable):
                self._check_permissions()
            for server, names in self._servers.values():
                if now() >= self._identify_at[id(server)] and not self.stop.is_set():
                    self._identify(server, names)
            self.stop.wait(CHECK_SECONDS if self.may_write else RETRY_SECONDS)

    def _check_permissions(self) -> None:
        for server, names in self._servers.values():
            if missing := server.missing_permissions(names):
                warn_once(log, "not ready, because this process could not lead: %s", missing)
                self.may_write = False
                return
        self.may_write = True

    def _identify(self, server: Register, names: list[str]) -> None:
        identity = ""
        with contextlib.suppress(Exception):  # the worker reports an outage, and a custom store may raise anything
            identity = server.identity()
            self._identify_at[id(server)] = now() + IDENTITY_SECONDS
        for name in self._metrics.keys() & names:
            self._metrics[name].store_identity = identity
