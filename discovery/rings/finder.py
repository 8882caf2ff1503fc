"""Ring discovery, on named hosts and over mDNS."""

import contextlib
import queue
import re
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import overload

from discovery.addresses import configured_interfaces
from discovery.beacon import Beacon, Change, Sighting
from discovery.errors import BadAddress, BadTime, MulticastUnavailable, RingNotFound
from discovery.remote.address import Address
from discovery.remote.client import Client
from discovery.remote.defaults import default_client
from discovery.rings.server import OBJECT_ID, PORT
from discovery.rings.space import RemoteSpace
from election.clock import uptime
from election.values.durations import Duration, total_seconds

__all__ = ["BROADCAST", "RingFinger", "Stop"]

BROADCAST = "<broadcast>"
"""Pseudo-host that stands for every ring announced on the local network with the finger's port."""

MAX_PROBES = 100
"""Maximum addresses probed per search, however many are announced."""

_HOST_AND_PORT = re.compile(
    r"(?P<bare>[^\s\[\]:]*:[^\s\[\]:]*:[^\s\[\]]*)"  # an IPv6 address without brackets
    r"|(\[(?P<bracketed>[^\s\[\]]+)\]|(?P<name>[^\s\[\]:]+))"  # or any other host,
    r"(:(?P<port>[0-9]{1,5}))?"  # which may have a port
)


class Stop(threading.Event):
    """An event with callbacks, so that setting it can interrupt a search that is blocked on a queue."""

    def __init__(self) -> None:
        super().__init__()
        self._calls: set[Callable[[], object]] = set()

    def set(self) -> None:
        """Set the event and run the registered callbacks. Thread-safe."""
        super().set()
        for call in list(self._calls):
            call()

    @contextlib.contextmanager
    def calling(self, call: Callable[[], object]) -> Iterator[None]:
        """Run `call` if the event is set inside the block. It must not block."""
        self._calls.add(call)
        try:
            if self.is_set():
                call()
            yield
        finally:
            self._calls.discard(call)


class _Probes:
    """The probes of one search. Each asks one address for its ring, on a thread of its own."""

    def __init__(self, client: Client, port: int, timeout: float) -> None:
        self._client = client
        self._port = port
        self._timeout = timeout
        self._probed: set[Address] = set()
        # Each probe puts its ring or its error. `interrupt` puts None.
        self._responses: queue.SimpleQueue[RemoteSpace | Exception | None] = queue.SimpleQueue()

    def start(self, address: Address, announced: bool = False) -> None:
        """Probe an address, unless this search has already probed it or too many others."""
        if address not in self._probed and len(self._probed) < MAX_PROBES:
            self._probed.add(address)
            name = f"finger {address.host}"
            threading.Thread(target=self._probe, args=(address, announced), name=name, daemon=True).start()

    def on_announcement(self, change: Change, sighting: Sighting) -> None:
        """Probe every address of a ring that is announced with our port."""
        if change != "removed" and sighting.properties.get("port") == str(self._port):
            for host in filter(None, (sighting.source, *sighting.addresses)):
                self.start(Address(OBJECT_ID, host, self._port), announced=True)

    def interrupt(self) -> None:
        """End `results`. Thread-safe."""
        self._responses.put(None)

    def results(self, deadline: float, *, expect_more: bool) -> Iterator[RemoteSpace | Exception]:
        """Yield each probe's ring or error until `deadline`. With `expect_more`, also wait for probes yet to start."""
        received = 0
        while received < len(self._probed) or expect_more:
            try:
                result = self._responses.get(timeout=max(0.0, deadline - uptime()))
            except queue.Empty:
                return
            if result is None:  # from `interrupt`
                return
            received += 1
            yield result

    def _probe(self, address: Address, announced: bool) -> None:
        try:
            # Anyone can announce a ring, and then read the traffic that it relays to a real one.
            if announced and self._client.is_forwarded(address, self._timeout):
                raise RingNotFound(f"{address.place} forwards to another address. If you trust it, name that host")
            identity = self._client.call(address, "identity", within=self._timeout)
            self._responses.put(RemoteSpace(self._client, address, str(identity)))
        except Exception as exc:  # noqa: BLE001 - an untrusted server can raise anything
            self._responses.put(exc)


class _Primary:
    """Descriptor: `finger.primary` is the last ring found, and `RingFinger.primary()` searches for one."""

    @overload
    def __get__(self, finger: None, owner: "type[RingFinger]") -> Callable[..., RemoteSpace]: ...
    @overload
    def __get__(self, finger: "RingFinger", owner: "type[RingFinger]") -> RemoteSpace | None: ...
    def __get__(
        self, finger: "RingFinger | None", owner: "type[RingFinger]"
    ) -> RemoteSpace | Callable[..., RemoteSpace] | None:
        if finger is not None:
            return finger._primary

        def primary(
            hosts: Sequence[str] = (BROADCAST, "localhost"), port: int = PORT, timeout: Duration = 5
        ) -> RemoteSpace:
            """Return the first ring that responds, or raise `RingNotFound` after `timeout` seconds."""
            return owner(hosts, port).lookup_ring_any(timeout)

        return primary


class RingFinger:
    """Finds rings on named hosts and, with "<broadcast>", on the local network.

        ring = RingFinger(["ring.example.com"]).lookup_ring_any()

    Named hosts are probed directly and concurrently, which works without multicast.

    Args:
        hosts: host names or addresses. Use "host:port" to override `port`.
        port: the default port, also used for rings on the local network.
        client: the client to use, e.g. for TLS. The returned spaces use it too.
        interfaces: where to listen for announcements. Default: `$POLITICS_INTERFACES`, or all.

    Raises:
        BadAddress: a host is malformed.
    """

    primary = _Primary()

    def __init__(
        self,
        hosts: Sequence[str] | str = (BROADCAST, "localhost"),
        port: int = PORT,
        *,
        client: Client | None = None,
        interfaces: Sequence[str] | None = None,
    ) -> None:
        self.hosts = [hosts] if isinstance(hosts, str) else list(hosts)
        self.port = port
        self.interfaces = configured_interfaces(interfaces)
        self.client = client or default_client
        self._primary: RemoteSpace | None = None
        for host in self.hosts:
            self._address(host)  # fail early on a malformed host

    def lookup_ring_any(self, timeout: Duration = 5, *, stop: "Stop | None" = None) -> RemoteSpace:
        """Return the first ring that responds, and store it as `primary`.

        Args:
            timeout: seconds to search.
            stop: set it to abort the search.

        Raises:
            RingNotFound: no ring responded in time. The message lists the hosts and their errors.
        """
        timeout = total_seconds(timeout, "timeout", error=BadTime)
        reasons: list[str] = []
        with contextlib.closing(self._search(timeout, reasons, stop)) as found:
            for ring in found:
                self._primary = ring
                return ring
        searched = ", ".join(map(self._describe_host, self.hosts)) or "an empty host list"
        details = f" ({'; '.join(reasons)})" if reasons else ""
        raise RingNotFound(f"Found no ring at {searched} within {timeout:g} s{details}")

    def rings(self, timeout: Duration = 2) -> Iterator[RemoteSpace]:
        """Yield each ring that responds within `timeout` seconds, once.

        Without "<broadcast>", this finishes as soon as all hosts have responded. With it, allow more than one second,
        because mDNS responses can take that long.
        """
        seen = set()
        for ring in self._search(total_seconds(timeout, "timeout", error=BadTime), []):
            if ring.identity not in seen:
                seen.add(ring.identity)
                yield ring

    def __iter__(self) -> Iterator[RemoteSpace]:
        return self.rings()

    def __repr__(self) -> str:
        return f"<RingFinger {self.hosts!r} port {self.port} primary {self._primary!r}>"

    def _search(self, timeout: float, reasons: list[str], stop: "Stop | None" = None) -> Generator[RemoteSpace]:
        """Yield the rings that respond, and append the errors of other hosts to `reasons`."""
        deadline = uptime() + timeout
        probe_timeout = max(0.9 * timeout, 0.01)  # leaves time to report an unresponsive host
        probes = _Probes(self.client, self.port, probe_timeout)
        for host in self.hosts:
            if host != BROADCAST:
                probes.start(self._address(host))
        listens = BROADCAST in self.hosts
        with contextlib.ExitStack() as stack:
            if stop is not None:
                stack.enter_context(stop.calling(probes.interrupt))
            if listens:
                try:
                    beacon = stack.enter_context(Beacon(self.interfaces))
                    beacon.browse("ring", probes.on_announcement)
                except MulticastUnavailable as exc:
                    reasons.append(str(exc))
            for result in probes.results(deadline, expect_more=listens):
                if isinstance(result, RemoteSpace):
                    yield result
                else:
                    reasons.append(str(result))

    def _describe_host(self, host: str) -> str:
        if host == BROADCAST:
            return f"port {self.port} of the local network"
        return self._address(host).place

    def _address(self, host: str) -> Address:
        found = _HOST_AND_PORT.fullmatch(host)
        if found:
            name = found["bare"] or found["bracketed"] or found["name"]
            if not found["port"]:
                return Address(OBJECT_ID, name, int(self.port))
            port = int(found["port"])
            if 1 <= port <= 65535:
                return Address(OBJECT_ID, name, port)
        raise BadAddress(f"Invalid ring address {host!r}. Expected HOST or HOST:PORT")
