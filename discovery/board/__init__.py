"""A board: what processes announce in the store that keeps their leases, where no multicast reaches.

The store has cells with compare-and-swap (`election.register`), and nothing else is asked of it. A board is made of
three kinds of cells:

| cell | is written | has |
|---|---|---|
| the *roster* | when a process comes, goes, or changes what it announces | the ids of all processes |
| a *sheet* for each process | when it changes what it announces | all its announcements |
| a *pulse* for each process | every heartbeat | the time |

So a process writes one small cell a heartbeat, however much it announces. A process that announces nothing writes
nothing. To notice a change, all ask for the version of the roster. Those that want to hear of everything then read the
sheets that have changed. The others do so only when somebody asks.

- **The dead are found by their neighbours.** Every heartbeat, each process looks at the pulses of the next few, in the
  order of their ids. If one of these is silent, it looks at all, since a whole machine may have died. A process whose
  pulse has not changed for three heartbeats, by the clock of the one that looks, is removed. So all learn of it, and a
  look costs the same among ten processes and among a thousand.
- **Lost cells come back.** The store may lose cells, and others may take us for dead if we were stopped. Then we write
  the same again, and others notice nothing.
- **While the store is silent, nobody is taken for dead.** Whoever calls a service that is gone learns of it at once.
- **A new roster says nothing of those that it lacks.** They may not be back yet. So they are believed in for three
  heartbeats.
- **The dead from before our time.** A process that we see for the first time may have died long ago. We believe in it
  if the time in its pulse is recent. If the wall clocks differ, we wait for its next heartbeat.

The names of the cells have a tab. No lease has such a name, so nothing lists them as leases. Those of the pulses begin
with it, and the stores send no hints of these.
"""

from __future__ import annotations

import atexit
import logging
import os
import random
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from discovery.board.cells import ROSTER, Notices, Properties, Sheet, pulse_of, sheet_of
from discovery.board.reader import Others
from discovery.board.writer import OwnCells
from election.clock import uptime
from election.register import FullRegister, Hints, Register, with_default_methods
from election.retries import retry_forever
from election.runtime.greenlets import join_thread
from election.stores import address_of

__all__ = ["Board", "Notices", "Properties", "Voice", "join"]

log = logging.getLogger("discovery")

LOOKS = 12
"""How often a board is looked at in a heartbeat where the store sends no hints. A standby polls its lease as often."""
LATE = 2
"""Heartbeats within which a process begins that is not in haste, at a random moment."""
PATIENCE = 3
"""After how many failures in a row the log says that the store does not answer: some tenths of a second."""
EXIT_TIMEOUT_SECONDS = 1.0
"""How long interpreter exit waits for this process's announcements to be deleted."""


_Hear: TypeAlias = Callable[[str, Properties | None], object]
_Key: TypeAlias = tuple[int, str | int, float]


@dataclass(frozen=True, eq=False)
class Voice:
    """A part of this process that announces something, and hears what others announce.

    Args:
        kind: a word for what it announces, and wants to hear of.
        store: a register for the store. The board uses that of any one of its voices.
        says: returns what it announces now, by names that nobody else uses. The board asks this at each look.
        heard: called with the name and the properties of each announcement, also of this process; None if it is gone.
            Voices with the same function hear everything once.
        closes: whether nobody needs the register when the voice has left.
        haste: whether to be heard at once, and to hear of all changes. Otherwise it is heard after `LATE` heartbeats at
            most, and hears of everything only when somebody asks (`Board.settle`). So hundreds of processes that are
            started together do not keep the store from its leases.
    """

    kind: str
    store: Register
    says: Callable[[], Notices]
    heard: _Hear
    closes: bool = False
    haste: bool = True


def join(voice: Voice, period: float) -> Board:
    """Have a voice heard from now on, every `period` seconds. Return the board, which all with this period share."""
    where = address_of(voice.store)
    shared = where and not where.startswith("memory:")  # there, each register is a store of its own
    key = os.getpid(), where if shared else id(voice.store), period
    while not (board := _boards.get(key) or _boards.setdefault(key, Board(key, period))).add(voice):
        pass  # its last voice has left a moment ago
    return board


class Board:
    """What one process announces and hears in one store, from its first voice to its last.

    One thread does all reading and writing, and calls the voices. It does not end because of an error.
    """

    def __init__(self, key: _Key, period: float) -> None:
        self.trouble = ""
        """Why the store cannot be used; empty while it answers."""
        self._key, self._period = key, period
        self._voices: tuple[Voice, ...] = ()
        self._store: Register | None = None  # that of one of the voices
        self._left: list[Register] = []  # to be closed
        self._says: Notices = {}  # all that our voices say, and what each function that hears was told
        self._told: dict[tuple[str, _Hear], dict[str, Properties]] = {}
        self._suspects: dict[tuple[str, _Hear, str], float] = {}  # what to tell again, and when
        self._own = OwnCells(period)
        self._others = Others(self._own)
        self._due = uptime() + random.uniform(0, LATE * period)  # when our next heartbeat is due
        self._silent = uptime()  # when the store last did not answer
        self._warned = False  # whether the log says that the store does not answer
        self._hints: Hints | None = None
        self._waiting: deque[threading.Event] = deque()  # for the end of a look
        self._lock, self._ended, self._wake = threading.Lock(), threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="board", daemon=True)

    def add(self, voice: Voice) -> bool:
        """Add a voice, and begin with the first. Return False if the last one has left."""
        with self._lock:
            if self._ended.is_set():
                return False
            self._voices = (*self._voices, voice)
            if len(self._voices) == 1:
                try:
                    self._thread.start()
                except RuntimeError:  # the machine has no thread for us
                    self._voices = ()
                    raise
        if voice.haste:
            self._wake.set()
        return True

    def leave(self, voice: Voice, wait: float = 0.0) -> None:
        """Withdraw what a voice has said. Wait for that at most so many seconds."""
        with self._lock:
            if voice in self._voices:
                self._voices = tuple(each for each in self._voices if each is not voice)
                self._left += [voice.store] if voice.closes else []
            if not self._voices and not self._ended.is_set():
                _boards.pop(self._key, None)  # the next voice begins another board
                _closing[self._thread] = os.getpid()
                self._ended.set()
        self._wake.set()
        if self._ended.is_set():
            join_thread(self._thread, wait)
        elif wait:
            self.settle(wait)

    def change(self) -> None:
        """Look soon, since a voice says something new. Return at once."""
        self._wake.set()

    def settle(self, wait: float) -> None:
        """Return when others can hear what our voices say, and ours have heard what others say.

        Return, too, if the store does not answer, or after so many seconds.
        """
        if not self.trouble:
            done = threading.Event()
            self._waiting.append(done)
            self._wake.set()
            done.wait(wait)

    def suspect(self, voice: Voice, name: str) -> None:
        """Note that a voice has forgotten an announcement. It is told again after the time in which the dead expire."""
        self._suspects[voice.kind, voice.heard, name] = uptime() + self._others.lifetime(self._period) + self._period

    def check(self, voice: Voice, says: Notices) -> None:
        """Raise `BadAnnouncement` if there is no room for all this beside what our other voices say."""
        Sheet(0, self._period, {**self._says, **_named(voice.kind, says)}).encode()

    def _run(self) -> None:
        while not self._ended.is_set():
            self._wake.wait(self._pause())
            self._wake.clear()
            first = 0.02 if self._is_hasty() else self._period  # a busy store has leases to keep
            retry_forever(self._ended, first=first, longest=self._period, failed=self._failed)(self._look)
        if self._hints:
            self._hints.close()
        try:
            if self._own.are_there:
                self._own.remove(self._board())
        except Exception as exc:  # noqa: BLE001 - the store is away, or was closed
            log.info("leaving our announcements for another process to delete: %s", exc)
        for store in self._left:
            store.close()
        _closing.pop(self._thread, None)

    def _pause(self) -> float:
        """Return the seconds until the next look."""
        polls = self._is_hasty() and not (self._hints and self._hints.live)
        return max(0.0, min(self._others.pace / (LOOKS if polls else 1), self._due - uptime()))

    def _is_hasty(self) -> bool:
        return any(voice.haste for voice in self._voices)

    def _failed(self, error: BaseException, attempt: int) -> None:
        """Note that the store does not answer."""
        self.trouble, self._silent = str(error) or type(error).__name__, uptime()
        if attempt == PATIENCE and self._says:  # if we only read, the reader says that it finds nothing
            self._warned = True
            log.warning("nothing new is announced or found until the store answers: %s", error)
        while self._waiting:
            self._waiting.popleft().set()

    def _tell(self) -> None:
        """Tell our voices what is new to them."""
        known = [self._says, *self._others.notices()]
        for (kind, heard, name), due in list(self._suspects.items()):
            if due <= uptime():
                del self._suspects[kind, heard, name]
                self._told.get((kind, heard), {}).pop(name, None)
        hearing = {(voice.kind, voice.heard) for voice in self._voices}
        self._told = {each: self._told.get(each, {}) for each in hearing}
        for (kind, heard), before in self._told.items():
            named = len(kind) + 1
            now = {name[named:]: each[name] for each in known for name in each if name.startswith(f"{kind} ")}
            self._told[kind, heard] = now
            gone = dict.fromkeys(before.keys() - now.keys())
            for name, properties in {**gone, **now}.items():
                if before.get(name) != properties:
                    try:
                        heard(name, properties)
                    except Exception:  # the others are heard all the same
                        log.exception("cannot take in %s", name)

    # What follows asks the store. If it fails in the middle, the next look does the rest.

    def _board(self) -> FullRegister:
        """Return the register that keeps the board: of several servers, one has all of it."""
        voices = self._voices
        store = voices[0].store if voices else self._store
        assert store
        if store is not self._store:
            self._store, self._hints = store, None
        for left in [left for left in self._left if left is not store]:
            self._left.remove(left)
            left.close()  # its user may have done so, but our last look has opened it again
        return with_default_methods(store.shard(ROSTER))

    def _look(self) -> None:
        """Read what has changed, write what is new, and do what is due every heartbeat."""
        if self._ended.is_set():
            return
        own, others, waiting, store, due = (
            self._own,
            self._others,
            len(self._waiting),
            self._board(),
            uptime() >= self._due,
        )
        if (hasty := self._is_hasty()) and self._hints is None:
            self._hints = store.watch(ROSTER, self._wake.set)
        watched = others.watched() if due else {}
        names = [ROSTER, sheet_of(own.id), *map(pulse_of, watched)]
        version, written, *pulses = store.versions(names)
        everything = hasty or waiting > 0
        if changed := version is None or version != others.version or everything > others.complete:
            others.read(store, everything=everything)
        says: dict[str, Properties] = {}
        for voice in self._voices:
            says |= _named(voice.kind, voice.says())
        self._says = says
        if says:
            own.write(store, says, written, others.roster, due=due)
        else:
            own.remove(store)
        if due:
            self._due = uptime() + others.pace
            dead = others.judge(watched, pulses, self._silent)
            if dead and says:  # those who only read leave them there
                others.remove(store, dead)
        if changed or due or waiting:
            self._tell()
        if self._warned:
            log.info("the store answers again")
        self.trouble, self._warned = "", False
        for _ in range(waiting):
            self._waiting.popleft().set()


_boards: dict[_Key, Board] = {}
"""By pid, since a forked child has none of its parent's threads; by store; and by the seconds of a heartbeat."""
_closing: dict[threading.Thread, int] = {}
"""Threads that are deleting their board's keys, with their process ID."""


@atexit.register  # at import, so it runs after the exit handlers that stop workers and registries
def _wait_for_closing_boards() -> None:
    deadline = uptime() + EXIT_TIMEOUT_SECONDS
    for thread, pid in list(_closing.items()):
        if pid == os.getpid():
            join_thread(thread, max(0.0, deadline - uptime()))


def _named(kind: str, notices: Notices) -> dict[str, Properties]:
    """Return notices by the names that they have on a sheet, which has those of all kinds."""
    return {f"{kind} {name}": properties for name, properties in notices.items()}
