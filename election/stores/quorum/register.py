"""The quorum register. It runs the protocol in `rules` over the connections in `parallel`."""

import hashlib
import random
import secrets
import select
import time
from collections import Counter
from collections.abc import Generator, Sequence
from typing import TypeVar
from urllib.parse import SplitResult

from election.errors import StoreUnavailable
from election.register import BatchRegister, Cell, Register, Swap, lease_names, store_identity
from election.retries import backoff
from election.runtime.forks import call_after_fork, fork_detector
from election.stores.memcached.listed_names import Listed, pack_page, unpack_page
from election.stores.memcached.register import addresses_of, timeout_of
from election.stores.quorum import rules
from election.stores.quorum.cells import REFUSED, SILENT, Answer, Ballot, Moved, NoChoice, TooFew
from election.stores.quorum.parallel import Link, Links, Operation
from election.stores.quorum.rules import Choice, Outcome, Round, Setup, Version

SIZES = (3, 5, 7, 9)
IDENTITY_KEY = "\0identity"
"""The cell that holds the register's identity. This is not a valid lease name."""
LISTS = [f"\0names {number}" for number in range(64)]
"""The cells that index all lease names, partitioned by hash."""
LOOKS = 7
"""How many times a reader sees the same unfinished write before completing it for its proposer."""
REPAIR_LIMIT = 0.05
"""How long each of a repair's two rounds may delay a write."""
REPAIR_AGAIN = 1.0

T = TypeVar("T")
Steps = Generator[Round, Sequence[Answer], T]


class _Process:
    """State that a forked child must not share with its parent, above all the sockets and the proposer name."""

    def __init__(self, addresses: Sequence[tuple[str, int]], timeout: float) -> None:
        self.forked = fork_detector()
        self.links = Links(addresses, timeout)
        listed = ",".join(link.address for link in self.links.each)
        configuration = hashlib.sha256(listed.encode()).hexdigest()[:16]
        self.setup = Setup(len(addresses), configuration, secrets.token_hex(8), lambda: secrets.token_hex(8))
        self.tried: dict[str, float] = {}
        """The time of the last failed repair, by cell name."""
        self.named = 0.0
        self.nameless = False
        """Whether a server may be missing the identity cell."""
        self.listed = Listed()


class QuorumRegister(BatchRegister):
    """Replicates each cell across several memcached servers, a majority of which must respond.

    A version identifies one proposal that a majority has accepted (see `rules.Version`).
    """

    def __init__(self, addresses: Sequence[tuple[str, int]], timeout: float) -> None:
        self.addresses, self.timeout = sorted(addresses), timeout
        self._process = _Process(self.addresses, timeout)
        call_after_fork(self._here)

    @property
    def configuration(self) -> str:
        """The hash of the server list, as stored in each cell."""
        return self._process.setup.configuration

    def _here(self) -> _Process:
        if self._process.forked():
            self._process = _Process(self.addresses, self.timeout)
        return self._process

    def identity(self) -> str:
        """Return a random ID that lasts as long as a majority of servers keeps it."""
        cell = self.read(IDENTITY_KEY)
        while cell is None:
            self.swap(IDENTITY_KEY, secrets.token_hex(16).encode(), None)
            cell = self.read(IDENTITY_KEY)
        return store_identity("quorum", cell.data)

    def read(self, name: str) -> Cell | None:
        """Return the cell that a majority agrees on, or None if a majority has lost it or never had it."""
        return self.read_batch([name])[0]

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Read the cells, with one pipelined write per server."""
        return [Cell(*found) if found else None for found in self._look(names)]

    def versions_batch(self, names: Sequence[str]) -> list[Version | None]:
        """Read the versions, with one pipelined write per server."""
        return [found[1] if found else None for found in self._look(names)]

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Version | StoreUnavailable | None]) -> None:
        """Run the swaps concurrently, then repair servers that missed them."""
        here = self._here()
        here.links.drain()
        done = _run(here.links, [(each.name, self._swap(here.setup, each)) for each in swaps])
        written = [self._outcome(here, *each) for each in done]
        if None in written:
            self._create_again(here, swaps, written)
        answers += self._repair(here, swaps, written)
        self._list(here, [each.name for each, done in zip(swaps, written, strict=True) if isinstance(done, Version)])

    def _swap(self, setup: Setup, swap: Swap) -> rules.Proposal:
        if swap.expected is None:
            return rules.create(setup, swap.data)
        return rules.swap(setup, swap.data, swap.expected)

    def _create_again(
        self, here: _Process, swaps: Sequence[Swap], written: list[Version | StoreUnavailable | None]
    ) -> None:
        """Retry creations that all failed because concurrent creators split the servers between them.

        A refused write is guaranteed to have no effect, so this never applies a write twice.
        """
        refused = [place for place, each in enumerate(swaps) if each.expected is None and written[place] is None]
        for attempt in range(1, LOOKS + 4):
            if not refused:
                return
            looks = _run(here.links, [(swaps[place].name, rules.look(here.setup)) for place in refused])
            refused = [
                place for place, ((state, _), _) in zip(refused, looks, strict=True) if isinstance(state, NoChoice)
            ]
            if refused:
                time.sleep(backoff(attempt, random.random(), first=0.004, longest=0.05))
            done = _run(here.links, [(swaps[place].name, self._swap(here.setup, swaps[place])) for place in refused])
            for place, (outcome, last) in zip(refused, done, strict=True):
                written[place] = self._outcome(here, outcome, last)
            refused = [place for place in refused if written[place] is None]
        for place in refused:
            written[place] = StoreUnavailable(f"Cannot create {swaps[place].name!r}: other clients keep conflicting")

    def _outcome(
        self, here: _Process, outcome: Version | Outcome, last: Sequence[Answer]
    ) -> Version | StoreUnavailable | None:
        if isinstance(outcome, Version):
            return outcome
        # Without a majority of responses, it is unknown whether another client won.
        silent = len(last) - len(_silent(here.links, last)) < here.setup.needed if last else False
        return self._unavailable(here, last) if silent or outcome is Outcome.UNKNOWN else None

    def _look(self, names: Sequence[str]) -> list[tuple[bytes, Version] | None]:
        """Return (value, version) for each name, or None where the register is empty."""
        here = self._here()
        found: dict[str, tuple[bytes, Version] | None] = {}
        seen = Counter[tuple[str, Ballot]]()
        for attempt in range(1, 4 * LOOKS):
            contended = list[tuple[str, Ballot, Sequence[Answer]]]()
            rest = [name for name in names if name not in found]
            looks = _run(here.links, [(name, rules.look(here.setup)) for name in rest])
            for name, ((state, version), answers) in zip(rest, looks, strict=True):
                if isinstance(state, TooFew):
                    raise self._unavailable(here, answers)
                if isinstance(state, Moved):
                    raise self._moved(here, state)
                if not isinstance(state, Choice):
                    found[name] = None
                elif version is not None:
                    found[name] = state.value, version
                else:
                    contended.append((name, state.ballot, answers))
            if not contended:
                return [found[name] for name in names]
            # A write is in progress, probably the holder's. Settling the value now would make that write fail.
            seen.update((name, ballot) for name, ballot, _ in contended)
            stuck = [(name, answers) for name, ballot, answers in contended if seen[name, ballot] >= LOOKS]
            if stuck:
                _run(here.links, [(name, rules.settle(here.setup, answers)) for name, answers in stuck])
            else:
                time.sleep(backoff(attempt, random.random(), first=0.004, longest=0.1))
        raise StoreUnavailable(f"Cannot read {contended[0][0]!r}: other clients keep writing it")

    def _repair(
        self, here: _Process, swaps: Sequence[Swap], written: list[Version | StoreUnavailable | None]
    ) -> list[Version | StoreUnavailable | None]:
        """Copy the written values to reachable servers that lost or missed them.

        This runs right after the write, when no caller is waiting for a lease. The returned versions compare equal to
        those in `written`.
        """
        now = time.monotonic()
        due = {
            place: version
            for place, version in enumerate(written)
            if isinstance(version, Version)
            and _is_behind(here.links, version)
            and now - here.tried.get(swaps[place].name, -REPAIR_AGAIN) >= REPAIR_AGAIN
        }
        here.nameless |= bool(due)
        if not here.nameless:
            return written
        jobs = [(swaps[place].name, rules.repair(here.setup, version)) for place, version in due.items()]
        for (place, before), (after, _) in zip(due.items(), _run(here.links, jobs, REPAIR_LIMIT), strict=True):
            if after.sights().count(SILENT) < before.sights().count(SILENT):
                here.tried.pop(swaps[place].name, None)
                written[place] = after
            else:
                here.tried[swaps[place].name] = now
        if now - here.named >= REPAIR_AGAIN:
            here.named = now
            here.nameless = self._keep_identity(here)
        return written

    def _keep_identity(self, here: _Process) -> bool:
        """Repair the identity cell, which no renewal rewrites. Return whether a server may still be missing it."""
        (((state, version), _),) = _run(here.links, [(IDENTITY_KEY, rules.look(here.setup))], REPAIR_LIMIT)
        if version is None or not isinstance(state, Choice):
            return not isinstance(state, NoChoice)
        lacking = [link for link in here.links.each if link.connected and link.place not in state.cells]
        if not any(link.idle for link in lacking):
            return bool(lacking)
        ((version, _),) = _run(here.links, [(IDENTITY_KEY, rules.repair(here.setup, version))], REPAIR_LIMIT)
        ((done, _),) = _run(here.links, [(IDENTITY_KEY, rules.swap(here.setup, state.value, version))], REPAIR_LIMIT)
        if isinstance(done, Version):
            _run(here.links, [(IDENTITY_KEY, rules.repair(here.setup, done))], REPAIR_LIMIT)
        return True  # the next call verifies the repair

    def _list(self, here: _Process, names: Sequence[str]) -> None:
        """Add names to the index that backs `names`, under the same time limit as a repair."""
        lists: dict[str, set[bytes]] = {}
        for name in here.listed.due(name for name in names if name.isprintable()):
            lists.setdefault(_list_of(name), set()).add(name.encode())
        if not lists:
            return
        jobs = list[tuple[str, rules.Proposal]]()
        missing = set[str]()
        looks = _run(here.links, [(each, rules.look(here.setup)) for each in lists], REPAIR_LIMIT)
        for (each, ours), ((state, version), _) in zip(lists.items(), looks, strict=True):
            known = unpack_page(state.value) if isinstance(state, Choice) else []
            if ours.issubset(known):
                continue
            missing.add(each)
            text = pack_page(known + sorted(ours.difference(known)))
            if version:
                jobs.append((each, rules.swap(here.setup, text, version)))
            elif isinstance(state, NoChoice):
                jobs.append((each, rules.create(here.setup, text)))
        done = _run(here.links, jobs, REPAIR_LIMIT)
        missing -= {each for (each, _), (outcome, _) in zip(jobs, done, strict=True) if isinstance(outcome, Version)}
        here.listed.try_again((name.decode() for each in missing for name in lists[each]), REPAIR_AGAIN)

    def sights(self, name: str) -> list[Answer]:
        """Return each server's cell in the order of `addresses`, or `SILENT` for an unresponsive server."""
        here = self._here()
        ((sights, _),) = _run(here.links, [(name, rules.read_all(here.setup))])
        return sights

    def refusals(self) -> list[str]:
        """Return each server's permanent error, or "" if it has none or was not reached recently."""
        return [link.trouble if link.refused else "" for link in self._process.links.each]

    def remembers(self, seconds: float) -> bool:
        """Return False: even if no server has lost data, a new lineage may have replaced the cell.

        docs/proof.md gives a rule that could sometimes return True, but it is not implemented.
        """
        return False

    def names(self) -> list[str]:
        """Return the names of recently written cells, from our own index: memcached cannot list its keys.

        Older releases do not index their cells. If a majority loses the index, it takes up to an hour to refill.
        """
        return lease_names(name for cell in self.read_many(LISTS) if cell for name in unpack_page(cell.data))

    def close(self) -> None:
        """Close the sockets, if this process opened them."""
        if not self._process.forked():
            self._process.links.close()

    def _unavailable(self, here: _Process, answers: Sequence[Answer]) -> StoreUnavailable:
        links = here.links.each
        # A link that failed may have reconnected, but was skipped if the version came from its old connection.
        silent = [
            link
            for link, answer in zip(links, answers, strict=False)
            if answer is SILENT or not link.connected or link.trouble
        ]
        reasons = "; ".join(f"{link.address}: {link.trouble or 'timed out'}" for link in silent)
        permanent = self.refusals().count("") < here.setup.needed
        summary = f"No quorum: {here.setup.needed} of {len(links)} memcached servers must respond"
        return StoreUnavailable(f"{summary}. {reasons}" if reasons else summary, permanent=permanent)

    def _moved(self, here: _Process, state: Moved) -> StoreUnavailable:
        server = here.links.each[state.server].address
        if state.newer:
            reason = "a newer version of politics wrote this lease. Upgrade this process"
            return StoreUnavailable(f"{server} cannot be used: {reason}", permanent=True)
        ours = ", ".join(link.address for link in here.links.each)
        return StoreUnavailable(
            f"{server} holds this lease for a different server list than {ours}. "
            "To replace a server, keep the list and put another host behind the same address. "
            "To change the list, stop every worker, wait one lease period, restart the servers, "
            "and start the workers with the new list",
            permanent=True,
        )


def _list_of(name: str) -> str:
    """Return the index cell for `name`."""
    return LISTS[hashlib.sha256(name.encode()).digest()[0] % len(LISTS)]


def _silent(links: Links, answers: Sequence[Answer]) -> list[Link]:
    """Return the links that are disconnected or did not respond."""
    return [link for link, answer in zip(links.each, answers, strict=True) if answer is SILENT or not link.connected]


def _is_behind(links: Links, version: Version) -> bool:
    """Return whether an idle server is known to be missing this version."""
    for link in links.each:
        answer = version.answers[link.place]
        missing = answer is REFUSED or (answer is SILENT and version.requests[link.place] is None)
        if missing and link.idle:
            return True
    return False


def _run(
    links: Links, jobs: Sequence[tuple[str, Steps[T]]], limit: float | None = None
) -> list[tuple[T, Sequence[Answer]]]:
    """Run the generators concurrently. Return each one's outcome and the responses to its last round."""
    operations = [Operation(name, steps) for name, steps in jobs]
    running = [each for each in operations if each.step()]
    while running:
        links.ask(running, limit)
        running = [each for each in running if each.step()]
    return [(each.outcome, each.answers) for each in operations]


def connect(parts: SplitResult, options: dict[str, str]) -> Register:
    """Return the register for `//host[:port],host[:port],host[:port]…`.

    Raises:
        ValueError: An address, the number of servers or the `timeout` option is invalid.
    """
    if not hasattr(select, "poll"):
        raise ValueError("quorums require Linux or macOS. On Windows, use a single memcached")
    timeout = timeout_of(options)
    if "@" in parts.netloc:
        raise ValueError("quorums do not support authentication. Start the servers without a password")
    addresses = [
        ("127.0.0.1" if host.lower() == "localhost" else host.lower(), port)
        for host, port in addresses_of(parts.netloc)
    ]
    for place, (host, port) in enumerate(addresses):
        if (host, port) in addresses[:place]:
            raise ValueError(f"{host}:{port} is listed twice")
    if len(addresses) not in SIZES:
        raise ValueError(f"a quorum needs 3, 5, 7 or 9 memcached servers, not {len(addresses)}")
    return QuorumRegister(addresses, timeout)
