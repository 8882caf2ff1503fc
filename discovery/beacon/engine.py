"""The inside of a beacon that is on: what it sends when.

Every update has a number, which makes its text differ from all others. Beacons of before ignore a packet that equals
one of the last second. Without the number they would miss a value that goes back to what it was.

The host in our DNS records is called `web1-3f2a9c01.local`, with a random part for each beacon. `web1.local` belongs to
the machine's own responder, such as Avahi. If we announced other addresses for it, that responder would see a conflict
and rename the machine.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import math
import os
import random
import re
import secrets
import socket
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from discovery.beacon.cache import ASK, TICKS, Callback, SightingCache
from discovery.beacon.error_hints import explain
from discovery.beacon.format import SERVICE_TYPE, ServiceRecords, goodbye, instance, service_key, txt_header
from discovery.beacon.loop import running_loop
from discovery.beacon.network import MdnsNetwork
from discovery.beacon.timing import (
    CROWD,
    MAX_REPLY_DELAY_SECONDS,
    next_heartbeat_seconds,
    record_ttl_seconds,
    reply_window_seconds,
    rest,
)

PATIENCE = 1 / 3
"""The part of a period after which a beacon that is in no hurry has asked."""
RETRANSMIT_SECONDS = 0.125
"""Delay before a query or a goodbye to other beacons is sent again. zeroconf retransmits everything else."""
_CHUNK = 10  # announcements that are sent at once
_GAP = 0.005  # seconds until the next ones

log = logging.getLogger("discovery")


@dataclass(slots=True)
class Own:
    """An announcement of this beacon.

    Attributes:
        name: its unique name.
        subject: what is announced, for people.
        port: where the announced thing listens.
        packed: its properties.
        type: its DNS-SD type. Under any type but `SERVICE_TYPE`, the TXT record holds only the properties.
        addresses: where the service runs, if not on this host.
        title: the first part of the name of its DNS records, for people.
        revision: the number of its last update.
        sent: whether it was ever sent.
    """

    name: str
    subject: str
    port: int
    packed: bytes
    type: str = SERVICE_TYPE
    addresses: tuple[str, ...] = ()
    title: str = ""
    revision: int = 0
    sent: bool = False

    @property
    def key(self) -> str:
        """Its `ServiceRecords.key`."""
        return service_key(self.title, self.type)


class Engine:
    """Announces and listens, on the thread of its event loop. Only `open` and `close` are for other threads."""

    def __init__(self, loop: asyncio.AbstractEventLoop, period: float) -> None:
        self.loop, self.period = loop, period
        self.network: MdnsNetwork
        self.pace = period  # the seconds between two heartbeats now
        self.cache = SightingCache(period, self.answer_soon)
        host = socket.gethostname().partition(".")[0]
        self.host = host, f"{re.sub('[^A-Za-z0-9-]', '-', host)[:50]}-{secrets.token_hex(4)}.local."
        self.next_beat = 0  # in ticks
        self.revisions = itertools.count(1)
        self.own: dict[str, Own] = {}
        self.by_key: dict[str, Own] = {}
        # Queues of service keys. The state is looked up when a key's turn comes, so what is sent is always current.
        self.changes: OrderedDict[str, None] = OrderedDict()
        self.repeats: OrderedDict[str, None] = OrderedDict()
        self.goodbyes: OrderedDict[str, None] = OrderedDict()  # announcement names
        self.burst = 1  # the most that waited since the queues were empty
        self.sending: asyncio.TimerHandle | None = None
        self.asked = self.answering = False
        self.refreshing: asyncio.Task[None] | None = None
        self.heartbeat: asyncio.TimerHandle | None = None
        self.opened = contextlib.ExitStack()  # what `close` has to close
        self.logged = set[object]()
        self.follows = True  # whether the last look at the interfaces succeeded

    @classmethod
    def open(cls, interfaces: Sequence[str] | None, period: float) -> Engine:
        """Open the sockets, and begin to listen. This may raise any exception."""
        with contextlib.ExitStack() as opened:
            loop = opened.enter_context(running_loop())
            engine = cls(loop, period)
            loop.set_exception_handler(engine.log_error)
            network = MdnsNetwork(interfaces, engine.cache.receive, engine.rename)
            asyncio.run_coroutine_threadsafe(engine.begin(network), loop).result()
            engine.opened = opened.pop_all()
            return engine

    def close(self) -> None:
        """Say goodbye, and close the sockets."""
        with self.logging_errors(), self.opened:
            asyncio.run_coroutine_threadsafe(self.end(), self.loop).result()

    def log_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Log one error of each kind, because it may come again with every packet."""
        exc = context.get("exception")
        kind = type(exc), getattr(exc, "errno", None)
        if exc is None:
            loop.default_exception_handler(context)
        elif kind not in self.logged:
            self.logged.add(kind)
            bug = None if isinstance(exc, OSError) else exc
            log.warning("what is announced here, or heard of others, is incomplete: %s", explain(exc), exc_info=bug)

    @contextlib.contextmanager
    def logging_errors(self) -> Iterator[None]:
        """Log an error of the block and go on, as the loop does after an error in a callback."""
        try:
            yield
        except Exception as exc:  # noqa: BLE001 - a network that is down, or a bug of ours
            self.log_error(self.loop, {"exception": exc})

    async def begin(self, network: MdnsNetwork) -> None:
        """Begin to listen, and start the heartbeat."""
        self.network = network
        try:
            await network.refresh()
        except BaseException:
            await network.close()
            raise
        self.beat()

    async def follow_network(self) -> None:
        """Use the interfaces that the machine has now. On a new one, announce everything and ask who is there."""
        try:
            changed = await self.network.refresh()
        except (OSError, ImportError) as exc:
            if self.follows:
                log.warning("nothing is announced or heard until the network is back: %s", explain(exc))
            self.follows = False
            return
        finally:
            self.refreshing = None
        self.follows = True
        if changed:
            self.repeat()
            if self.cache.watchers:
                self.ask()

    async def end(self) -> None:
        """Say goodbye for everything that is announced, and again a moment later, since no heartbeat follows."""
        if self.heartbeat is not None:
            self.heartbeat.cancel()
        try:
            if self.refreshing is not None:
                await asyncio.wait([self.refreshing])
            for name in list(self.own):
                self.withdraw(name)
            if self.goodbyes:
                await self.drain()
                await asyncio.sleep(RETRANSMIT_SECONDS + _GAP)
            await self.drain()
        finally:
            await self.network.close()

    async def drain(self) -> None:
        """Wait until the send queues are empty."""
        while self.sending is not None:
            await asyncio.sleep(_GAP)

    def beat(self) -> None:
        """In each tick, do what is due: follow the network, repeat all announcements, forget what has expired.

        This is no coroutine, since an idle process does little else: `asyncio.sleep` would take half as much again.
        """
        self.heartbeat = self.loop.call_later(self.period / TICKS, self.beat)
        with self.logging_errors():
            if self.refreshing is None and self.network.is_stale():
                self.refreshing = self.loop.create_task(self.follow_network())
        with self.logging_errors():
            if self.cache.tick >= self.next_beat:
                self.repeat()
                pace, self.pace = self.pace, next_heartbeat_seconds(self.pace, self.period, len(self.cache.known))
                last = round(TICKS * self.pace / self.period)
                # Many beacons may have been started together, or have changed their pace together.
                first = math.ceil(last / 2) if self.pace != pace or not self.cache.tick else last
                self.next_beat = self.cache.tick + random.randint(first, last)
        with self.logging_errors():
            self.cache.advance()
            if self.cache.watchers and len(self.cache.known) < CROWD and self.cache.misses():
                self.ask()  # Wi-Fi loses many packets that go to all

    # Sending

    def repeat(self) -> None:
        """Send all announcements again."""
        self.repeats |= dict.fromkeys(self.by_key)
        self.send_soon(0)

    def answer_soon(self) -> None:
        """Answer at a random moment, and not right after another answer. See `reply_window_seconds` and `rest`."""
        self.asked = bool(self.own)
        if self.asked and not self.answering:
            self.answering = True
            self.loop.call_later(random.uniform(0, reply_window_seconds(len(self.cache.known))), self.answer)

    def answer(self) -> None:
        """Repeat all announcements if another beacon has asked since the last answer."""
        self.answering, self.asked = self.asked, False
        if self.answering:
            self.repeat()
            self.loop.call_later(rest(len(self.cache.known)), self.answer)

    def send_soon(self, delay: float) -> None:
        """Begin to send what is queued after `delay` seconds, unless that is planned already."""
        if self.sending is None and (self.changes or self.repeats or self.goodbyes):
            self.sending = self.loop.call_later(delay, self.send_some)

    def send_some(self) -> None:
        """Send a few announcements now, and the others later: a burst would overrun the buffers of the listeners.

        Changes are sent in their order, and take turns with repetitions. If the latest change came first, a program
        that announces all the time would never send its goodbyes. If all changes came first, it would send no
        heartbeats, and others would forget what it still offers.
        """
        self.sending = None
        waiting = len(self.changes) + len(self.repeats)
        self.burst = max(self.burst, waiting) if waiting else 1
        turns = itertools.islice(itertools.cycle((*[self.changes] * 3, self.repeats)), 4 * _CHUNK)
        keys = dict.fromkeys(itertools.islice((queue.popitem(last=False)[0] for queue in turns if queue), _CHUNK))
        gone = [self.goodbyes.popitem(last=False)[0] for _ in range(min(_CHUNK, len(self.goodbyes)))]
        with self.logging_errors():
            for key in keys:
                if key not in self.by_key:
                    self.network.withdraw(key)
            self.network.signal([(name, goodbye(name)) for name in gone if name not in self.own], 1)
            current = [self.by_key[key] for key in keys if key in self.by_key]
            for own in current:
                own.sent = True
            self.network.announce([self.service(own) for own in current])
        self.send_soon(min(_GAP, self.period / 2 * _CHUNK / self.burst))

    def service(self, own: Own) -> ServiceRecords:
        """Return an announcement's records. They live for three periods, so browsers notice a crash when beacons do."""
        text = own.packed or b"\0"  # a TXT record is never empty: RFC 6763, section 6.1
        if own.type == SERVICE_TYPE:
            text = txt_header(own.name, self.network.addresses, self.pace, own.revision) + own.packed
        host = f"{own.name}.local." if own.addresses else self.host[1]
        return ServiceRecords(own.type, own.title, host, own.port, text, record_ttl_seconds(self.pace), own.addresses)

    def send_change(self, key: str) -> None:
        """Queue the current state of a service."""
        self.changes[key] = None
        self.send_soon(0)

    def send_goodbye(self, name: str) -> None:
        """Queue a goodbye to other beacons. They can miss the standard one: see `goodbye`."""
        self.goodbyes[name] = None
        self.send_soon(0)

    def add(self, own: Own) -> None:
        """Announce something new, replacing any announcement with the same name."""
        self.withdraw(own.name)
        own.revision = next(self.revisions)
        self.own[own.name] = own
        self.assign_title(own, first=1)

    def assign_title(self, own: Own, first: int) -> None:
        """Announce under the first instance name that this beacon does not use, numbering from `first`."""
        titles = (instance(own.subject, self.host[0], os.getpid(), number) for number in itertools.count(first))
        own.title = next(title for title in titles if service_key(title, own.type) not in self.by_key)
        self.by_key[own.key] = own
        self.send_change(own.key)

    def rename(self, key: str) -> None:
        """Give up an instance name that another host uses. A goodbye would remove that host's service too."""
        self.network.withdraw(key, goodbye=False)
        if own := self.by_key.pop(key, None):
            self.assign_title(own, first=random.randint(2, 999))

    def update(self, name: str, packed: bytes) -> None:
        """Announce a change, unless the announcement was withdrawn."""
        if own := self.own.get(name):
            own.packed, own.revision = packed, next(self.revisions)
            self.send_change(own.key)

    def withdraw(self, name: str) -> None:
        """Say goodbye for an announcement, unless it was never sent."""
        if own := self.own.pop(name, None):
            del self.by_key[own.key]
            self.send_change(own.key)
            if own.sent:
                self.send_goodbye(name)
                for delay in (RETRANSMIT_SECONDS, MAX_REPLY_DELAY_SECONDS):
                    self.loop.call_later(delay, self.send_goodbye, name)

    # Listening

    def watch(self, key: object, kind: str, callback: Callback, hurry: bool = True) -> None:
        """Call back for all announcements of this kind. Ask all beacons to repeat theirs: see `Beacon.browse`."""
        self.cache.watch(key, kind, callback)
        if hurry:
            self.ask()
        else:
            self.loop.call_later(random.uniform(PATIENCE / 2, PATIENCE) * self.period, self.ask_if_needed)

    def ask_if_needed(self) -> None:
        """Ask if few are heard, and nobody else has asked since we listen. We hear the answers to others, too."""
        if len(self.cache.known) < CROWD and not self.cache.question:
            self.ask()

    def ask(self) -> None:
        """Ask all beacons for their announcements, twice, since a packet may be lost.

        A standard PTR query is too slow: responders hold back a record for a second after each heartbeat.
        """
        name = f"{ASK}-{secrets.token_hex(8)}"
        query = [(name, txt_header(name, self.network.addresses, self.period, next(self.revisions)))]
        ttl = record_ttl_seconds(self.period)
        self.network.signal(query, ttl)
        self.loop.call_later(RETRANSMIT_SECONDS, self.network.signal, query, ttl)
