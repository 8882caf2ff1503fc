"""The peers on the network. All workers of a process share one beacon and one thread, for which no election waits."""

from __future__ import annotations

import atexit
import contextlib
import logging
import os
import random
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

from discovery.beacon import Announcement, Beacon, Change, Sighting
from discovery.beacon.error_hints import explain
from discovery.board import Board, Notices, Properties, Voice, join
from discovery.errors import MulticastUnavailable
from election import Register
from election.clock import SystemClock
from election.runtime.forks import fork_detector
from election.runtime.greenlets import join_thread
from election.stores import address_of
from politics.peers.peer import (
    ANNOUNCEMENT_KIND,
    LISTEN,
    DiscoveredPeers,
    Peer,
    heard_all_at,
    looks,
    may_be_free,
    parse,
    union,
)
from politics.settings import heartbeat, interfaces

log = logging.getLogger("politics")

MULTICAST_RETRY_SECONDS = 30.0
"""Seconds after which multicast is tried again. It may have failed because the machine boots before its network."""
LAST_WORD = 1.0
"""Seconds for which the end of the process waits for the goodbyes, and that of a worker whose store others close."""

now = SystemClock().now


class AnnouncedMember(Protocol):
    """What a directory needs of a `Membership`."""

    @property
    def group(self) -> str: ...
    @property
    def due(self) -> float: ...
    @property
    def leads(self) -> bool: ...
    def nudge(self) -> None: ...
    def update(self, beacon: Beacon) -> Announcement: ...
    def says(self) -> Notices: ...
    @property
    def register(self) -> Register: ...
    @property
    def closes(self) -> bool: ...


class PeerDirectory:
    """The members of this process, and the peers that it hears. It has a thread while there are members.

    Members are also announced in the store of their leases, if several machines can reach it, for those that multicast
    does not reach. They read there what others announce only when somebody asks: a standby that polls its lease finds
    it free before others could tell.
    """

    def __init__(self) -> None:
        self.forked = fork_detector()
        self.members: tuple[AnnouncedMember, ...] = ()
        self.heard, self.noted = DiscoveredPeers(), DiscoveredPeers()  # by multicast, and in stores
        self._voices: dict[AnnouncedMember, tuple[Board, Voice]] = {}
        self.wake = threading.Event()
        self.watchers = set[threading.Event]()  # set when a peer of any member joins or leaves over mDNS
        self._lock = threading.Lock()  # never held while anything waits
        self._thread: threading.Thread | None = None
        self._serving = False
        self._said = set[type[Exception]]()
        atexit.register(self.close)

    def add(self, member: AnnouncedMember) -> None:
        """Announce a member from now on."""
        with self._lock:
            self.members = (*self.members, member)
        if is_shared(member.register):
            voice = Voice(
                ANNOUNCEMENT_KIND, member.register, member.says, self._note, closes=member.closes, haste=False
            )
            try:
                self._voices[member] = join(voice, heartbeat()), voice
            except RuntimeError as exc:  # there is no thread for it
                self._complain(exc)
        self.look()

    def look(self) -> None:
        """Wake the thread, since a member has news. Start it if there is none, as after a start that failed."""
        with self._lock:
            if self.members and not self._serving:
                self.heard = DiscoveredPeers()
                thread = threading.Thread(target=self._run, args=(self.heard,), name="politics-peers", daemon=True)
                try:
                    thread.start()
                    self._thread, self._serving = thread, True
                except RuntimeError as exc:
                    self._complain(MulticastUnavailable(str(exc)))
        self.wake.set()

    def remove(self, member: AnnouncedMember) -> None:
        """Stop announcing a member.

        This waits for its goodbye in the store only if the program may close the register next. Writing there later
        would open it again. If a goodbye is lost, the other members believe in this one for three more heartbeats.
        """
        with self._lock:
            self.members = tuple(each for each in self.members if each is not member)
        self.wake.set()
        if noted := self._voices.pop(member, None):
            board, voice = noted
            board.leave(voice, 0.0 if member.closes else LAST_WORD)

    def heard_of(self, group: str) -> list[Peer]:
        """Return the peers of a group. What multicast says of a peer is newer than what the store says."""
        return union(self.noted.of(group), self.heard.of(group))

    def refresh(self, member: AnnouncedMember) -> None:
        """Read what is announced in the store of a member. This waits for `LISTEN` seconds at most."""
        if noted := self._voices.get(member):
            noted[0].settle(LISTEN)

    def close(self) -> None:
        """Let the thread say goodbye for all members, and wait for that at most `LAST_WORD` seconds.

        The interpreter calls this when it ends. A forked child has no such thread, and does nothing.
        """
        if self.forked():
            return
        thread, self.members = self._thread, ()
        self.wake.set()
        voices, self._voices = [*self._voices.values()], {}
        for board, voice in voices:
            board.leave(voice)
        for board, voice in dict(voices).items():
            board.leave(voice, LAST_WORD)
        if thread:
            join_thread(thread, LAST_WORD)

    def _note(self, name: str, properties: Properties | None) -> None:
        """Record what a store says of a member. The thread of its board calls this."""
        with self._lock:
            self.noted.take(name, None if properties is None else parse(properties))

    def _run(self, heard: DiscoveredPeers) -> None:
        """Serve while there are members. After any error, even a bug of ours, begin again in
        `MULTICAST_RETRY_SECONDS` seconds."""
        while True:
            try:
                with Beacon(interfaces(), period=heartbeat()) as beacon:
                    beacon.browse(ANNOUNCEMENT_KIND, partial(self._hear, heard), hurry=False)
                    self._serve(beacon)
                return
            except Exception as exc:  # noqa: BLE001 - no election may end because of it
                self._complain(exc)
            finally:
                heard.clear()
            until = now() + MULTICAST_RETRY_SECONDS
            while (remaining := until - now()) > 0:
                self.wake.clear()  # before we look for members, so that we miss no news
                if not self._current():
                    return
                self.wake.wait(remaining)

    def _complain(self, exc: Exception) -> None:
        """Log why no peers are heard, once for each class of error. For a bug of ours, add the traceback."""
        if type(exc) not in self._said:
            self._said.add(type(exc))
            expected = isinstance(exc, MulticastUnavailable)
            if expected and self._voices:
                log.info("peers are heard through the store alone: %s", explain(exc))
                return
            text = "peers are not heard; elections work without them: %s (announce=False turns announcing off)"
            log.warning(text, explain(exc), exc_info=None if expected else exc)

    def _serve(self, beacon: Beacon) -> None:
        announced: dict[AnnouncedMember, Announcement] = {}
        while True:
            self.wake.clear()  # before we ask the members, so that we miss no news
            if not (members := self._current()):
                return
            for member in members:
                announced[member] = member.update(beacon)
            for gone in announced.keys() - set(self.members):
                announced.pop(gone).withdraw()
            # While a member leads, look at its term every quarter of a heartbeat. So a leader that cannot renew is not
            # announced as one any more, even if its work still runs.
            pause = heartbeat() / (4 if any(member.leads for member in members) else 1)
            self.wake.wait(max(0.0, min(pause, min(member.due for member in members) - now())))

    def _current(self) -> tuple[AnnouncedMember, ...]:
        """Return the members. If there are none, the thread must end, and the next member starts another one."""
        with self._lock:
            self._serving = bool(self.members)
            return self.members

    def _hear(self, heard: DiscoveredPeers, change: Change, sighting: Sighting) -> None:
        """Record an announcement. If a lease may be free, nudge some standbys. The beacon's thread calls this."""
        before, after = record(heard, change, sighting)
        if self.watchers and not (before and after):
            peer = before or after
            if peer and any(member.group == peer.group for member in self.members):
                for watcher in self.watchers.copy():
                    watcher.set()
        if before and may_be_free(before, after):
            for member in self.members:
                if member.group == before.group and looks(heard.count(before.group), random.random()):
                    due = member.due
                    member.nudge()
                    if member.due < due:
                        self.wake.set()


# By pid: a forked child has none of its parent's threads, so the workers of the parent are not announced there.
_directories: dict[int, PeerDirectory] = {}


def process_directory() -> PeerDirectory:
    """Return the directory of this process, which all its workers share."""
    pid = os.getpid()
    return _directories.get(pid) or _directories.setdefault(pid, PeerDirectory())


def record(heard: DiscoveredPeers, change: Change, sighting: Sighting) -> tuple[Peer | None, Peer | None]:
    """Record an announcement in `heard`. Return the peer that it announced before, and the one that is kept now."""
    return heard.take(sighting.name, None if change == "removed" else parse(sighting.properties))


def is_shared(register: Register) -> bool:
    """Return whether several machines can reach a store. A register of the user's own may keep nothing but leases."""
    address = address_of(register)
    return bool(address) and not address.startswith(("sqlite:", "memory:"))


@contextlib.contextmanager
def listening(register: Register | None = None) -> Iterator[Callable[[], list[Peer]]]:
    """Hear the members of all groups inside the block, without being one.

    Yields a function that returns them. Its first call waits until all have had the time to answer, as `heard_all_at`
    says.

    Args:
        register: the store in which to look for members, too, if several machines can reach it.

    Raises:
        MulticastUnavailable: this machine has no multicast, and there is no such store.
    """
    heard, noted = DiscoveredPeers(), DiscoveredPeers()
    news, clock = threading.Event(), SystemClock()
    last: float | None = None

    def hear(change: Change, sighting: Sighting) -> None:
        nonlocal last
        record(heard, change, sighting)
        last = now() if heard else None
        news.set()

    def note(name: str, properties: Properties | None) -> None:
        noted.take(name, None if properties is None else parse(properties))

    with contextlib.ExitStack() as stack:
        board = None
        if register is not None and is_shared(register):
            voice = Voice(ANNOUNCEMENT_KIND, register, dict, note, haste=False)
            board = join(voice, heartbeat())
            stack.callback(board.leave, voice, LAST_WORD)
        begun, waited = now(), False
        try:
            beacon = stack.enter_context(Beacon(interfaces(), period=heartbeat()))
            begun = now()  # the members cannot answer while the sockets are being opened
            beacon.browse(ANNOUNCEMENT_KIND, hear)
        except MulticastUnavailable:
            if board is None:
                raise
            waited = True

        def peers() -> list[Peer]:
            nonlocal waited
            while not waited:
                remaining = heard_all_at(begun, last, heartbeat()) - now()
                waited = remaining <= 0
                clock.wait(news, max(0.0, remaining))
                news.clear()
            if board:
                board.settle(LISTEN)
            return union(noted.all(), heard.all())

        yield peers
