"""Asks several memcacheds at once, and waits until enough of them have answered."""

import errno
import functools
import hashlib
import itertools
import os
import random
import re
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

from election.retries import backoff
from election.stores.access import LONGEST, StoreRefused
from election.stores.idle_connection import LastUse, is_readable
from election.stores.memcached import protocol as commands
from election.stores.quorum.cells import REFUSED, SILENT, Answer, Read, Sight, Write, decode
from election.stores.quorum.rules import Round

PATIENCE = 0.005
"""Seconds for which a patient round waits for the other servers, at least, after enough of them have answered."""
LATE = 0.001
"""Seconds for which a write waits for late answers to the write before it.

Without the answer of a server, the version of its cell is unknown, and the write cannot include that server.
"""
connections = itertools.count(1)
"""The numbers of connections. None is used twice."""
UNDER_WAY = (errno.EINPROGRESS, errno.EWOULDBLOCK, errno.EINTR)

T = TypeVar("T")


class Operation(Generic[T]):
    """The steps for one name (`rules`), with their present round, and their outcome at the end."""

    __slots__ = ("answers", "name", "outcome", "round", "steps")
    outcome: T
    round: Round

    def __init__(self, name: str, steps: Generator[Round, Sequence[Answer], T]) -> None:
        self.name, self.steps = name, steps
        self.answers: list[Answer] = []
        """The answers to the present round, empty before the first. Late answers are still written into this list."""

    def step(self) -> bool:
        """Go on to the next round. Return whether there is one."""
        try:
            self.round = self.steps.send(self.answers) if self.answers else next(self.steps)
        except StopIteration as stop:
            self.outcome = stop.value
            return False
        self.answers = [SILENT] * len(self.round.requests)
        return True


class Owed(NamedTuple):
    """An answer that is missing: to which operation, into which list, how it is read, and when we give up."""

    operation: Operation[Any]
    answers: list[Answer]
    read: Callable[[bytes, int], tuple[Answer, int] | None]
    until: float


class Link:
    """One server: a socket that never blocks, and the operations that wait for its answers, in this order.

    The first question on each connection is whether a memcached itself answers. Until it has said so, `connected` is
    false, and it is asked nothing else.

    If the server has a name, a thread of its own looks it up, since that may take long. It does so before each attempt
    to connect, so another host can take the place of the server.
    """

    def __init__(self, number: int, host: str, port: int, timeout: float) -> None:
        self.place, self.address, self.timeout = number, f"{host}:{port}", timeout
        self.prefix = prefix_of(self.address)
        self.number = 0
        """The number of the connection. Versions of an earlier connection can no longer be compared."""
        self.socket: socket.socket | None = None
        self.connected = False
        self.trouble = ""
        """Why it did not answer; empty once it has answered again."""
        self.refused = False
        """Whether it cannot be used as it is, so that waiting does not help."""
        self.owed: deque[Owed] = deque()
        """The answers that are missing, in their order."""
        self._greeted = False
        self._host, self._port = host, port
        self._unsent = self._received = b""
        self._failures, self._again = 0, 0.0
        self._found: list[tuple[int, tuple[str, int]]] = []
        self._others: list[tuple[int, tuple[str, int]]] = []
        self._lookup: threading.Thread | None = None
        self._is_name = not _is_number(host)
        self._last_use = LastUse()

    @property
    def idle(self) -> bool:
        """Whether it is connected and owes no answer."""
        return self.connected and not self.owed

    @property
    def connecting(self) -> bool:
        return self.socket is not None and not self.connected

    @property
    def waits_to_send(self) -> bool:
        """Whether to wait until the socket takes more."""
        return bool(self._unsent) if self.connected else not self._greeted

    def begin_use(self) -> None:
        """Close the connection if it may have ended while nobody used it. If it owes answers, it is in use."""
        # Late responses to an earlier round may be queued in front of the server's EOF.
        while self.connected and self.owed and self._has_news():
            self.receive()
        if self._last_use.is_over(self._has_news) and not self.owed:
            self.close()

    def _has_news(self) -> bool:
        return self.socket is not None and is_readable(self.socket)

    def begin(self, now: float, urgent: bool) -> None:
        """Look up the name and begin to connect, if it is time to, or `urgent`. Wait only for the first look-up."""
        if self.socket is not None or (now < self._again and not urgent):
            return
        if not self._is_name:
            self._look_up()
        else:
            if self._lookup is None:
                lookup = threading.Thread(target=self._look_up, name="election-look-up", daemon=True)
                try:
                    lookup.start()
                except RuntimeError as exc:  # this process has too many, or the interpreter is about to exit
                    self.fail(exc)
                    return
                self._lookup = lookup
                lookup.join(0 if self._failures else self.timeout)
            if self._lookup.is_alive():
                return
        self._lookup, self._others = None, list(self._found)
        self._connect()

    def _look_up(self) -> None:
        try:
            infos = socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
            self._found = [(info[0], info[4]) for info in infos]  # type: ignore[misc]
        except (OSError, UnicodeError) as exc:  # UnicodeError: what cannot be a host's name
            self.trouble = getattr(exc, "strerror", None) or str(exc)  # what was found before may still be right

    def _connect(self) -> None:
        """Connect to the next of the addresses."""
        error = 0
        while self._others:
            family, address = self._others.pop(0)
            try:
                made = socket.socket(family, socket.SOCK_STREAM)
            except OSError as exc:  # this process has too many
                return self.fail(exc)
            try:
                made.setblocking(False)
                made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                error = made.connect_ex(address)
            except BaseException:
                made.close()
                raise
            if error in (0, *UNDER_WAY):
                self.number, self.socket = next(connections), made
                return None
            made.close()
        return self.fail(OSError(error, os.strerror(error)) if error else OSError(self.trouble or "it has no address"))

    def fail(self, exc: Exception) -> None:
        """Close the connection, and try again later. The missing answers will never come."""
        self.close()
        self.refused = isinstance(exc, StoreRefused)
        self.trouble = getattr(exc, "strerror", None) or str(exc) or type(exc).__name__
        self._failures += 1
        # The first time try again at once: a server that was restarted is back already.
        wait = backoff(self._failures, random.random(), first=0.05, longest=5.0) if self._failures > 1 else 0.0
        self._again = time.monotonic() + wait

    def expire(self, now: float) -> None:
        """Close the connection if an answer has been missing for too long, and has not just arrived."""
        while self.owed and self.owed[0].until <= now and self.receive():
            pass
        if self.owed and self.owed[0].until <= now:
            self.fail(TimeoutError("timed out"))

    def close(self) -> None:
        """Close the connection, if there is one."""
        made, self.socket, self.connected, self._greeted = self.socket, None, False, False
        self._unsent = self._received = b""
        self.owed.clear()
        if made is not None:
            made.close()

    def send(self, operations: Sequence[Operation[Any]], until: float) -> bool:
        """Send what these operations ask this server, in one write. Return whether it owes us an answer to that."""
        sent = []
        for operation in operations:
            request = operation.round.requests[self.place]
            if request is None:
                continue
            question = self._question(operation.name, request) if self.socket is not None else None
            if question is None:  # nothing is sent, so a write will never land
                operation.answers[self.place] = REFUSED if isinstance(request, Write) else SILENT
            else:
                sent.append(question[0])
                self.owed.append(Owed(operation, operation.answers, question[1], until))
        if sent:
            self._unsent += b"".join(sent)
            if self.connected:
                self.flush()
        return bool(sent) and bool(self.owed)

    def _question(self, name: str, request: Read | Write) -> tuple[bytes, Callable[..., Any]] | None:
        """Return the command for a request, and what reads its answer; None if a write cannot succeed."""
        key, number = commands.key(name, self.prefix), self.number
        if isinstance(request, Read):
            return commands.gets(key), functools.partial(_sight, key=key, number=number)
        data, expected = request.cell.encode(), request.expected
        if expected is not None and (expected[0] != number or expected[1] == commands.NO_CAS):
            return None
        command = commands.swap(key, data, expected and expected[1])
        return command, functools.partial(_written, key=key, data=data, number=number)

    def flush(self) -> None:
        """Send as much as the socket takes. On a new connection this is only the question who is there."""
        if self.socket is None:
            return
        try:
            if not self._greeted:
                if error := self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                    raise OSError(error, os.strerror(error))
                self.socket.sendall(b"stats\r\n")
                self._greeted = True
            if self.connected and self._unsent:
                self._unsent = self._unsent[self.socket.send(self._unsent) :]
        except BlockingIOError:
            pass
        except OSError as exc:
            if self._greeted or not self._others:
                self.fail(exc)
            else:
                self._next()

    def _next(self) -> None:
        """Connect to the next address of the same host, and ask there. Nothing has been sent yet."""
        owed, unsent = list(self.owed), self._unsent
        self.close()
        self._connect()
        if self.socket is not None:
            self.owed.extend(owed)
            self._unsent = unsent

    def receive(self) -> list[Operation[Any]]:
        """Read what has arrived. Return the operations that have got an answer."""
        if self.socket is None:
            return []
        told: list[Operation[Any]] = []
        try:
            more = self.socket.recv(1 << 16)  # with more bytes, malloc may need a system call each time
            if not more:
                asked = "" if self.connected else " when it was asked for `stats`, as some proxies do"
                raise ConnectionError(f"it closed the connection{asked}")
            received, begin = self._received + more, 0
            if not self.connected and (begin := end_of_greeting(received)):
                self.connected = True
                self.flush()
            while self.connected and self.owed and (found := self.owed[0].read(received, begin)):
                operation, answers, _, _ = self.owed.popleft()
                answers[self.place], begin = found
                told.append(operation)
            self._received = received[begin:]
            if len(self._received) > (LONGEST if self.owed or not self.connected else 0):
                raise ValueError("it says more than it was asked")
            if told:
                self._failures, self.trouble, self.refused = 0, "", False
        except BlockingIOError:
            pass
        except (OSError, ValueError) as exc:
            self.fail(exc)
        return told


def end_of_greeting(received: bytes) -> int:
    """Return the end of the answer to `stats`, which begins a connection; 0 if it is not complete.

    A proxy may keep our connection while the server behind it restarts. That one counts its CAS ids from 1 again, so a
    late write could bring back a cell that was forgotten. This finds a proxy only if it answers `stats` itself.

    Raises:
        StoreRefused: the answer is not that of a memcached itself.
    """
    if received.startswith(b"CLIENT_ERROR unauthenticated"):
        raise StoreRefused("it wants a password, and a quorum cannot log in: start it without one")
    if received.startswith((b"SERVER_ERROR ", b"ERROR Too many open connections")):
        raise ValueError(f"it says {received[:60].rstrip()!r}")
    if not b"STAT ".startswith(received[:5]):
        raise StoreRefused(f"no memcached would answer {received[:60]!r}")
    if not received.endswith(b"\r\nEND\r\n"):
        return 0
    if re.search(rb"^STAT (proxy_|version \D)", received, re.M) or b"\nSTAT curr_items " not in received:
        raise StoreRefused("it is a proxy: name the memcached itself")
    return len(received)


def _sight(received: bytes, begin: int, key: bytes, number: int) -> tuple[Answer, int] | None:
    """Return the answer to a `Read`, and where it ends; None if it is not complete."""
    found = commands.items_in(received, begin)
    if found is None:
        return None
    items, end = found
    item = items.get(key)
    return (Sight((number, item.cas), decode(item.data)) if item else Sight(None, None)), end


def _written(received: bytes, begin: int, key: bytes, data: bytes, number: int) -> tuple[Answer, int] | None:
    """Return the answer to a `Write`, and where it ends; None if it is not complete.

    If somebody has written after us, the version is one that no cell has (`NO_CAS`). It would have been old anyway.
    """
    found = commands.swapped_in(received, begin, key, data)
    if found is None:
        return None
    cas, _, end = found
    return (REFUSED if cas is None else (number, cas)), end


class Links:
    """The servers of one quorum. Any thread may call `ask`. One round of questions is under way at a time."""

    def __init__(self, addresses: Sequence[tuple[str, int]], timeout: float) -> None:
        self.each = [Link(number, *address, timeout) for number, address in enumerate(addresses)]
        self.timeout = timeout
        self._lock = threading.Lock()

    def close(self) -> None:
        with self._lock:
            self._close_all()

    def drain(self) -> None:
        """Read answers that came after the end of their round, and wait `LATE` seconds for others."""
        with self._lock:
            try:
                for seconds in (0.0, LATE):
                    owing = [link for link in self.each if link.owed]
                    if owing and seconds:
                        self._poll(seconds)
                    for link in owing:
                        link.receive()
            except BaseException:
                self._close_all()
                raise

    def ask(self, operations: Sequence[Operation[Any]], limit: float | None = None) -> None:
        """Send what the rounds of all operations ask, and wait until each has enough answers.

        All that goes to one server is one write. A round ends after `limit` seconds at the latest (None: the timeout).
        """
        with self._lock:
            try:
                self._ask(operations, self.timeout if limit is None else limit)
            except BaseException:
                # Also after Ctrl-C: nobody knows what was sent and what was read.
                self._close_all()
                raise

    def _close_all(self) -> None:
        for link in self.each:
            link.close()

    def _ask(self, operations: Sequence[Operation[Any]], limit: float) -> None:
        for link in self.each:
            link.begin_use()
        begun = time.monotonic()
        latest = begun + limit
        urgent = not self._has_majority()
        waiting = []
        for link in self.each:
            link.expire(begun)
            if link.socket is None:
                link.begin(begun, urgent)
            if link.send(operations, begun + self.timeout) or (urgent and link.connecting):
                waiting.append(link)
        missing = {each for each in operations if REFUSED not in each.answers or not each.round.enough(each.answers)}
        # Without a majority of connections nothing can be known. Then wait for them, although nothing was sent.
        connects = urgent and not missing
        end = latest if missing or connects else begun
        while (now := time.monotonic()) < end and waiting and not (connects and self._has_majority()):
            for link, event in self._poll(end - now):
                if event & select.POLLOUT or not link.connected:
                    link.flush()
                if event & ~select.POLLOUT:
                    told = missing.intersection(link.receive())
                    missing.difference_update([each for each in told if each.round.enough(each.answers)])
                    if told and not missing:
                        now = time.monotonic()
                        patient = any(each.round.patient for each in operations)
                        end = end_of_round(begun, now, latest) if patient else now
            waiting = [link for link in waiting if link.owed or link.connecting]
        for link in waiting:
            link.expire(now)

    def _has_majority(self) -> bool:
        return 2 * [link.connected for link in self.each].count(True) > len(self.each)

    def _poll(self, seconds: float) -> list[tuple[Link, int]]:
        """Wait for so many seconds until something happens to a socket. Return each link with its event."""
        poll = select.poll()
        polled: dict[int, Link] = {}
        for link in self.each:
            if link.socket is not None:
                descriptor = link.socket.fileno()
                poll.register(descriptor, select.POLLIN | (select.POLLOUT if link.waits_to_send else 0))
                polled[descriptor] = link
        return [(polled[descriptor], event) for descriptor, event in poll.poll(seconds * 1000)]


def end_of_round(begun: float, answered: float, latest: float) -> float:
    """Return the end of a patient round in which enough have answered: the others get as much time again."""
    return min(answered + max(answered - begun, PATIENCE), latest)


def prefix_of(address: str) -> bytes:
    """Return the beginning of all keys on a server, which has a hash of its address.

    So a server that the list has under two names never counts one cell twice. The place in the list does not matter, so
    we find a cell of another list, and know that it is one.
    """
    return b"politics/%b:" % hashlib.sha256(address.encode()).hexdigest()[:8].encode()


def _is_number(host: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, host)
            return True
        except OSError:
            continue
    return False
