"""Announcements in the lease store, for networks without multicast. Start at `join` and `Board`.

A *board* is the announcements in one store. It needs only three kinds of compare-and-swap key (`election.register`):

| Key | Written | Contains |
|---|---|---|
| the *roster* | when a process joins, leaves or changes its announcements | all process IDs |
| one *sheet* per process | when its announcements change | all its announcements |
| one *pulse* per process | every heartbeat | a timestamp |

So a process writes one small key per heartbeat however much it announces, and none if it announces nothing. Readers
poll the roster's version, and fetch the changed sheets either immediately or on demand.

- **Failure detection.** Process IDs form a ring, and every heartbeat each process checks the pulses of its next few
  neighbours, so the cost is independent of the number of processes. If one is stale it checks them all, since a whole
  host may be down. A process whose pulse is unchanged for three heartbeats on the observer's clock is removed.
- **Lost keys.** A process rewrites its keys if the store lost them, or if it was removed while paused.
- **Store outages.** No process is declared dead while the store is unreachable. Calls to a dead service fail anyway.
- **A recreated roster** may lack processes that have not re-enrolled yet, so they are kept for three heartbeats.
- **Stale entries.** A newly seen process may have died long ago. It counts as alive if its pulse has a recent
  timestamp. Otherwise it is *unconfirmed*, since the clocks may differ, until its pulse changes or it is found dead.
  So a crashed process whose clock was ahead looks alive to new readers for that much longer, unless a member of the
  board removes it first. `politics status`, `doctor` and `forget` wait for an unconfirmed process to show life, whereas
  `Group.status`, `politics history` and `politics cancel` take it for dead.

All key names contain a tab, so they are never listed as leases. Pulse keys start with one, which suppresses the
store's change notifications.
"""

import atexit
import json
import os
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from discovery.loggers import guarded_logger
from discovery.store_announcements.cells import ROSTER, Notices, Properties, Sheet, pulse_key, sheet_key
from discovery.store_announcements.reader import BoardReader
from discovery.store_announcements.writer import BoardWriter
from election.clock import uptime
from election.origins import origin_of
from election.record import MAX_CELL_BYTES
from election.register import Hints, Register
from election.retries import retry_forever
from election.runtime.greenlets import join_thread
from election.runtime.randomness import own_random

__all__ = ["Board", "BoardParticipant", "Notices", "Properties", "join"]

log = guarded_logger("discovery")

POLLS_PER_HEARTBEAT = 12
"""Used if the store has no change notifications. A standby polls its lease at the same rate."""
LAZY_START_HEARTBEATS = 2
"""A participant with `haste=False` starts at a random moment within this many heartbeats."""
FAILURES_BEFORE_WARNING = 3
"""Consecutive store failures before a warning is logged. They take a few tenths of a second."""
EXIT_TIMEOUT_SECONDS = 1.0
"""How long interpreter exit waits for this process's announcements to be deleted."""
_EAGER_FIRST_RETRY_SECONDS = 0.02


type _Callback = Callable[[str, Properties | None], object]
type _Key = tuple[int, str | int, float]


@dataclass(frozen=True, eq=False)
class BoardParticipant:
    """A component of this process that publishes and receives announcements of one kind.

    Args:
        kind: the kind of announcement.
        store: a connection to the store. The board borrows one participant's connection.
        says: returns the current announcements, keyed by globally unique names. Called on every poll.
        heard: called with each announcement's name and properties (None once it is gone), including this process's.
            Participants that share a callback get each change once.
        closes: close `store` after the participant has left.
        haste: publish and receive changes immediately. If False, publish within two heartbeats and read all sheets
            only on `Board.settle`, so that hundreds of processes starting together do not delay lease traffic.
        logs_outages: the participant logs a store outage itself, so the board need not.
    """

    kind: str
    store: Register
    says: Callable[[], Notices]
    heard: _Callback
    closes: bool = False
    haste: bool = True
    logs_outages: bool = False


def join(voice: BoardParticipant, period: float) -> Board:
    """Add a participant to this process's board for its store and heartbeat `period`, and return the board."""
    url = origin_of(voice.store).url  # not redacted, because a hidden option may select the store
    shared = url and not url.startswith("memory:")  # each in-memory register is a separate store
    store_id = url if shared else id(voice.store)
    key = (os.getpid(), store_id, period)
    while True:
        board = _boards.get(key)
        if board is None:
            board = _boards.setdefault(key, Board(key, period))  # another thread may be creating one too
        if board.add(voice):  # fails if that board has just closed
            return board


class Board:
    """One process's announcements in one store. It runs from when the first participant joins until the last leaves.

    One thread does all store I/O and runs the participants' callbacks. It retries after any error.
    """

    def __init__(self, key: _Key, period: float) -> None:
        self.trouble = ""
        """The last store error, or an empty string while the store is reachable."""
        self._key = key
        self._period = period
        self._participants: tuple[BoardParticipant, ...] = ()
        self._store: Register | None = None  # borrowed from a participant
        self._stores_to_close: list[Register] = []  # `leave` adds them, and the board's thread closes them
        self._notices: Notices = {}  # this process's announcements, as of the last poll
        self._change_budget_bytes = 0  # how much they may change before `_check_change` measures them again
        # What each subscriber has been told, by name. A subscriber is a kind and a callback.
        self._delivered: dict[tuple[str, _Callback], dict[str, Properties]] = {}
        self._suspects: dict[tuple[str, _Callback, str], float] = {}  # when to redeliver each evicted announcement
        self._unconfirmed: Notices = {}  # the undelivered announcements of unconfirmed processes, as of the last poll
        self._writer = BoardWriter(period)
        self._reader = BoardReader(self._writer)
        self._due = uptime() + own_random.uniform(0, LAZY_START_HEARTBEATS * period)  # of our next heartbeat
        self._last_failure = uptime()
        self._warned = False  # whether the current outage has been logged
        self._hints: Hints | None = None  # the roster's change notifications, once a participant wants haste
        self._waiting: deque[threading.Event] = deque()  # set when the next poll completes
        self._lock = threading.Lock()
        self._ended = threading.Event()
        self._wake = threading.Event()
        self._thread: threading.Thread  # `add` creates it: one that failed to start cannot try again

    def add(self, voice: BoardParticipant) -> bool:
        """Add a participant, starting the thread for the first one. Return False if the board has closed."""
        with self._lock:
            if self._ended.is_set():
                return False
            self._participants = (*self._participants, voice)
            if len(self._participants) == 1:
                self._thread = threading.Thread(target=self._run, name="board", daemon=True)
                try:
                    self._thread.start()
                except RuntimeError:  # out of threads
                    self._participants = ()
                    raise
        if voice.haste:
            self._wake.set()
        return True

    def leave(self, voice: BoardParticipant, wait: float = 0.0) -> None:
        """Remove a participant, and wait up to `wait` seconds for its announcements to be withdrawn."""
        with self._lock:
            if voice in self._participants:
                self._participants = tuple(other for other in self._participants if other is not voice)
                if voice.closes:
                    self._stores_to_close.append(voice.store)
            if not self._participants and not self._ended.is_set():
                _boards.pop(self._key, None)  # the next participant gets a new board
                _closing[self._thread] = os.getpid()
                self._ended.set()
        self._wake.set()
        if self._ended.is_set():
            join_thread(self._thread, wait)
        elif wait:
            self.settle(wait)

    def change(self) -> None:
        """Trigger a poll because a participant's announcements have changed. Does not block."""
        self._wake.set()

    def settle(self, wait: float) -> bool:
        """Wait up to `wait` seconds for a complete write and read, and return whether there was one.

        Return early if the store is unreachable.
        """
        if self.trouble:
            return False
        done = threading.Event()
        self._waiting.append(done)
        self._wake.set()
        if self._ended.is_set():  # there will be no poll, and the thread may have released its last waiters
            join_thread(self._thread, wait)
            return False
        return done.wait(wait) and not self.trouble and not self._ended.is_set()

    def suspect(self, voice: BoardParticipant, name: str) -> None:
        """Note that a participant has dropped an announcement, because a call to its process failed.

        The board waits for as long as it takes to detect a dead process. If the announcement still exists then, its
        process is alive, so the board delivers it again. It also does so while it has `trouble`, which proves nothing.
        """
        self._suspects[voice.kind, voice.heard, name] = uptime() + self._reader.lifetime(self._period) + self._period

    def _restore(self, voice: BoardParticipant, names: set[str]) -> None:
        """Undo `suspect`: deliver these announcements again now, if they still exist."""
        for name in names:
            self._suspects[voice.kind, voice.heard, name] = uptime()
        self.settle(0.0)

    @property
    def _has_unconfirmed(self) -> bool:
        """Whether a process with announcements was unconfirmed at the last poll. `settle` looks for its heartbeat."""
        return bool(self._unconfirmed)

    def _unconfirmed_of(self, kind: str) -> Notices:
        """Return the announcements that are not delivered because their process is unconfirmed."""
        return _of_kind(kind, [self._unconfirmed])

    def check(self, voice: BoardParticipant, says: Notices) -> None:
        """Raise `BadAnnouncement` if these announcements do not fit on this process's sheet beside the others."""
        notices = {**self._notices, **_with_kind_prefix(voice.kind, says)}
        free_bytes = MAX_CELL_BYTES - len(Sheet(0, self._period, notices).encode())
        self._change_budget_bytes = free_bytes // 2  # the other half is for participants that do not check

    def _check_change(self, voice: BoardParticipant, says: Notices, name: str) -> None:
        """Like `check`, if only the announcement `name` has changed.

        Compressing a large sheet is slow, so this does it only once the uncompressed changes could have used half of
        the room that was left. On a sheet that is nearly full, every change is checked.
        """
        self._change_budget_bytes -= len(json.dumps({name: says.get(name)}))
        if self._change_budget_bytes < 0:
            self.check(voice, says)

    def _run(self) -> None:
        while not self._ended.is_set():
            self._wake.wait(self._seconds_until_poll())
            self._wake.clear()
            # Unless a participant is in a hurry, back off slowly: on a busy store, leases come first.
            first = _EAGER_FIRST_RETRY_SECONDS if self._is_eager() else self._period
            retry_forever(self._ended, first=first, longest=self._period, failed=self._on_failure)(self._poll)
        if self._hints:
            self._hints.close()
        try:
            if self._writer.may_have_keys:
                self._writer.remove(self._register())
        except Exception as exc:  # noqa: BLE001 - the store is down, or was closed
            log.info("leaving our announcements for another process to delete: %s", exc)
        for store in self._stores_to_close:
            store.close()
        self._release_waiters()  # a participant that left just before the last one is still waiting for a poll
        _closing.pop(self._thread, None)

    def _seconds_until_poll(self) -> float:
        """Return the seconds until the next poll."""
        interval = self._reader.pace
        has_notifications = self._hints and self._hints.live
        if self._is_eager() and not has_notifications:
            interval /= POLLS_PER_HEARTBEAT
        return max(0.0, min(interval, self._due - uptime()))

    def _is_eager(self) -> bool:
        return any(participant.haste for participant in self._participants)

    def _current_notices(self) -> dict[str, Properties]:
        notices: dict[str, Properties] = {}
        for participant in self._participants:
            notices |= _with_kind_prefix(participant.kind, participant.says())
        return notices

    def _on_failure(self, error: BaseException, attempt: int) -> None:
        self.trouble = str(error) or type(error).__name__
        self._last_failure = uptime()
        is_logged_elsewhere = all(participant.logs_outages for participant in self._participants)
        # A process that announces nothing needs no warning, because its lookups report `trouble`. Ask the
        # participants, since `_notices` is empty until a poll has reached the store.
        is_announcing = any(participant.says() for participant in self._participants)
        is_new_outage = attempt >= FAILURES_BEFORE_WARNING and not self._warned
        if is_new_outage and is_announcing and not is_logged_elsewhere:
            self._warned = True
            log.warning("announcements through the store are suspended until it is reachable: %s", error)
        self._repeat_suspects()
        self._release_waiters()

    def _on_success(self) -> None:
        if self._warned:
            log.warning("the store is reachable again")
        self.trouble = ""
        self._warned = False

    def _release_waiters(self) -> None:
        while self._waiting:
            self._waiting.popleft().set()

    def _pop_due_suspects(self) -> set[tuple[str, _Callback, str]]:
        due_suspects = {suspect for suspect, due in list(self._suspects.items()) if due <= uptime()}
        for suspect in due_suspects:
            del self._suspects[suspect]
        return due_suspects

    def _repeat_suspects(self) -> None:
        """Deliver the due suspects as they were before the outage, so that none stays hidden until it ends."""
        subscribers = {(participant.kind, participant.heard) for participant in self._participants}
        for kind, callback, name in self._pop_due_suspects():
            delivered = self._delivered.get((kind, callback), {})
            if (kind, callback) in subscribers and name in delivered:
                _notify(callback, name, delivered[name])

    def _deliver(self) -> None:
        """Deliver changes to the participants' callbacks."""
        known = [self._notices, *self._reader.notices()]
        sheets = self._reader.unconfirmed_notices()
        self._unconfirmed = {name: fields for sheet in sheets for name, fields in sheet.items()}

        # 1. Collect the due suspects. Step 3 delivers those that still exist, even if they have not changed.
        due_suspects = self._pop_due_suspects()

        # 2. Drop the subscribers that have left. New ones have been told nothing.
        subscribers = {(participant.kind, participant.heard) for participant in self._participants}
        self._delivered = {subscriber: self._delivered.get(subscriber, {}) for subscriber in subscribers}

        # 3. Tell each subscriber what differs from what it knows.
        for (kind, callback), before in self._delivered.items():
            current = _of_kind(kind, known)
            self._delivered[kind, callback] = current
            gone = dict.fromkeys(before.keys() - current.keys())  # the callback gets None for these
            for name, properties in {**gone, **current}.items():
                if before.get(name) != properties or (kind, callback, name) in due_suspects:
                    _notify(callback, name, properties)

    # The methods below access the store. If one fails partway, the next poll finishes the work.

    def _register(self) -> Register:
        """Return the register that holds the board. With several servers, the whole board is on one of them."""
        store = self._switch_connection()
        return store.shard(ROSTER)

    def _switch_connection(self) -> Register:
        """Switch to the oldest participant's connection and return it. Close the others in `_stores_to_close`.

        Once all participants have left, the last connection stays open, so that `_run` can delete our keys.

        This needs no lock. `_participants` is replaced, never mutated, and other threads only append to
        `_stores_to_close`.
        """
        participants = self._participants
        store = participants[0].store if participants else self._store
        assert store
        if store is not self._store:
            self._store = store
            if self._hints:
                self._hints.close()
            self._hints = None  # `_poll` subscribes again, on the new connection
        for unused in [unused for unused in self._stores_to_close if unused is not store]:
            self._stores_to_close.remove(unused)
            unused.close()  # our last poll may have reopened it after its owner closed it
        return store

    def _poll(self) -> None:
        """Read changes, write our announcements, and send a heartbeat and check pulses if that is due."""
        if self._ended.is_set():
            return
        writer = self._writer
        reader = self._reader
        store = self._register()
        settle_callers = len(self._waiting)  # counted now, because a later `settle` needs the next poll
        is_heartbeat_due = uptime() >= self._due
        is_eager = self._is_eager()
        if is_eager and self._hints is None:
            self._hints = store.watch(ROSTER, self._wake.set)

        # 1. Read the versions of all relevant keys in one request, and the sheets only if necessary.
        watched = reader.watched() if is_heartbeat_due else {}
        names = [ROSTER, sheet_key(writer.id), *map(pulse_key, watched)]
        roster_version, sheet_version, *pulses = store.versions(names)
        wants_all_sheets = is_eager or settle_callers > 0
        must_read = self._is_out_of_date(roster_version, wants_all_sheets=wants_all_sheets)
        if must_read:
            reader.read(store, everything=wants_all_sheets)

        # 2. Write our own keys.
        self._notices = notices = self._current_notices()
        if notices:
            writer.write(store, notices, sheet_version, reader.roster, due=is_heartbeat_due)
        else:
            writer.remove(store)

        # 3. Once per heartbeat, look for dead processes. A caller of `settle` also needs those that prove to be alive.
        if is_heartbeat_due:
            self._due = uptime() + reader.pace
            dead = reader.find_dead(watched, pulses, self._last_failure)
            if dead and notices:  # a read-only process never writes
                reader.remove(store, dead)
        elif settle_callers:
            reader.check_unconfirmed(store)

        # 4. Tell the participants, and the callers of `settle`.
        if must_read or is_heartbeat_due or settle_callers:
            self._deliver()
        self._on_success()
        for _ in range(settle_callers):
            self._waiting.popleft().set()

    def _is_out_of_date(self, roster_version: object, *, wants_all_sheets: bool) -> bool:
        """Return whether the roster is missing or has changed, or some of the wanted sheets have not been read."""
        if roster_version is None or roster_version != self._reader.version:
            return True
        return wants_all_sheets and not self._reader.complete


_boards: dict[_Key, Board] = {}
"""Keyed by PID (a forked child has none of its parent's threads), store and heartbeat period."""
_closing: dict[threading.Thread, int] = {}
"""Threads that are deleting their board's keys, with their process ID."""


# This is for boards whose last participant left without waiting. The exit handler that closes registries may run
# before or after it, depending on the order of imports, so a registry waits for its board itself.
@atexit.register
def _wait_for_closing_boards() -> None:
    deadline = uptime() + EXIT_TIMEOUT_SECONDS
    for thread, pid in list(_closing.items()):
        if pid == os.getpid():
            join_thread(thread, max(0.0, deadline - uptime()))


def _notify(callback: _Callback, name: str, properties: Properties | None) -> None:
    try:
        callback(name, properties)
    except Exception:  # one bad announcement must not hide the others
        log.exception("cannot process announcement %s", name)


def _with_kind_prefix(kind: str, notices: Notices) -> dict[str, Properties]:
    """Prefix each name with its kind, because one sheet holds announcements of all kinds."""
    return {f"{kind} {name}": properties for name, properties in notices.items()}


def _of_kind(kind: str, sheets: list[Notices]) -> dict[str, Properties]:
    """Return the announcements of one kind, without the prefix that `_with_kind_prefix` has added."""
    prefix = f"{kind} "
    found = {}
    for notices in sheets:
        for name, properties in notices.items():
            if name.startswith(prefix):
                found[name.removeprefix(prefix)] = properties
    return found
