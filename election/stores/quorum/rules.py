"""The quorum protocol: CASPaxos over servers of which a minority may lose data or stop responding. No I/O.

Each server holds one cell per name. `look`, `swap`, `create`, `settle` and `repair` are generators that yield a `Round`
of requests, receive the responses and return the outcome, so they need no sockets or clocks. docs/proof.md defines the
terms and proves the protocol correct.
"""

import enum
import itertools
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeGuard

from election.stores.quorum.cells import (
    FIRST,
    LATER,
    NEVER,
    NEWER,
    REFUSED,
    SILENT,
    Acceptor,
    Answer,
    Ballot,
    Moved,
    NoChoice,
    Read,
    Request,
    Sight,
    TooFew,
    Write,
)


class Round(NamedTuple):
    """Requests that are sent together, one per server. None skips a server.

    The round may end as soon as `enough(answers)` is true, and missing responses then count as `SILENT`. Those requests
    may still take effect, and their late responses are written to the same list. If `patient` is set, the round waits
    briefly for them.
    """

    requests: tuple[Request, ...]
    enough: Callable[[Sequence[Answer]], bool]
    patient: bool = True


@dataclass(frozen=True, slots=True)
class Choice:
    """A value read from the register.

    `cells` is the consistent set, keyed by server index. `settled` means that a majority accepted this exact ballot.
    """

    lineage: str
    ballot: Ballot
    value: bytes
    settled: bool
    cells: dict[int, Sight]


State = Choice | NoChoice | TooFew | Moved


def majority(servers: int) -> int:
    """Return the size of a majority of `servers`."""
    return servers // 2 + 1


def judge(sights: Sequence[Answer], configuration: str) -> State:
    """Derive the register's state from each server's response."""
    answered = {number: sight for number, sight in enumerate(sights) if isinstance(sight, Sight)}
    ours = dict[int, Sight]()
    for number, sight in answered.items():
        if sight.cell and sight.cell.configuration != configuration:
            return Moved(number, newer=sight.cell.configuration == NEWER)
        if sight.cell and len(sight.cell.seen) == len(sights):
            ours[number] = sight
    needed = majority(len(sights))
    if len(answered) < needed:
        return TooFew()
    best: Choice | None = None
    for size in range(len(ours), needed - 1, -1):
        for members in itertools.combinations(ours, size):
            if is_consistent(ours, members):
                found = _choice({number: ours[number] for number in members}, needed)
                if best is None or (found.ballot, found.settled) > (best.ballot, best.settled):
                    best = found
        if best:
            return best
    return NoChoice()


def is_consistent(sights: dict[int, Sight], members: Sequence[int]) -> bool:
    """Return whether the cells share a lineage, and each has every member's current incarnation in its `seen`."""
    cells = {number: cell for number in members if (cell := sights[number].cell)}
    return len({cell.lineage for cell in cells.values()}) == 1 and all(
        cell.seen[number] == other.incarnation for cell in cells.values() for number, other in cells.items()
    )


def _choice(cells: dict[int, Sight], needed: int) -> Choice:
    held = [cell for _, cell in cells.values() if cell]
    top = max(held, key=lambda cell: cell.accepted)
    settled = sum(cell.accepted == top.accepted for cell in held) >= needed
    return Choice(top.lineage, top.accepted, top.value, settled, cells)


@dataclass(frozen=True, slots=True)
class Version:
    """Identifies one accepted proposal. Equality depends only on the lineage and ballot.

    `requests` and `answers` are the round that observed it. Late responses are still written to `answers`, so the next
    write can include the slowest server without having waited for it. `promised` holds the ballot, if any, that the
    round reserved for its proposer. It can be taken only once, because a ballot must never carry two values.
    """

    lineage: str
    ballot: Ballot
    requests: tuple[Request, ...] = field(compare=False)
    answers: Sequence[Answer] = field(compare=False)
    promised: list[Ballot] = field(compare=False, default_factory=list)

    def sights(self) -> list[Answer]:
        """Return each server's cell as last read or written."""
        return [_sight(*pair) for pair in zip(self.requests, self.answers, strict=True)]


def _sight(request: Request, answer: Answer) -> Answer:
    if isinstance(request, Write):
        return SILENT if answer is REFUSED or answer is SILENT else Sight(answer, request.cell)
    return answer if isinstance(request, Read) else SILENT


@dataclass(frozen=True, slots=True)
class Setup:
    """Parameters shared by all rounds of a register. `fresh` returns a random token that never repeats."""

    servers: int
    configuration: str
    proposer: str
    fresh: Callable[[], str]

    @property
    def needed(self) -> int:
        """The size of a majority."""
        return majority(self.servers)


class Outcome(enum.Enum):
    """The outcome of a write that is not known to have succeeded."""

    REFUSED = "refused"
    """Nothing was written, and nothing will be."""
    UNKNOWN = "unknown"
    """It may have been written, or may still be."""


Proposal = Generator[Round, Sequence[Answer], Version | Outcome]


def look(setup: Setup) -> Generator[Round, Sequence[Answer], tuple[State, Version | None]]:
    """Return the register's state, and its version if the value is settled."""

    def enough(answers: Sequence[Answer]) -> bool:
        state = judge(answers, setup.configuration)
        return isinstance(state, Choice) and state.settled

    requests = (Read(),) * setup.servers
    answers = yield Round(requests, enough)
    state = judge(answers, setup.configuration)
    if isinstance(state, Choice) and state.settled:
        return state, Version(state.lineage, state.ballot, requests, answers)
    return state, None


def read_all(setup: Setup) -> Generator[Round, Sequence[Answer], list[Answer]]:
    """Return every server's cell, waiting for all responses."""
    return list((yield Round((Read(),) * setup.servers, lambda answers: SILENT not in answers)))


def swap(setup: Setup, value: bytes, expected: Version) -> Proposal:
    """Write `value` if the register is at version `expected`, and return the new version.

    This takes one round if the same proposer wrote `expected`, since that write reserved the next ballot, and otherwise
    two. Promises change the cells but not the register's version, so the cell versions in `expected` may be stale.
    After a refusal, read again and retry once if the register is still at `expected`.
    """
    if ballot := _take_promise(expected):
        # Accepts must carry the same incarnations as the round that made the promise, whatever was read since.
        prepared = _written(expected.requests, expected.answers)
        seen = next(sight.cell.seen for sight in prepared.values() if sight.cell)
        outcome = yield from _accept(setup, ballot, value, prepared, seen)
    else:
        outcome = yield from _propose_over(setup, value, expected)
    if outcome is not Outcome.REFUSED:
        return outcome
    # Nothing was written, and nothing will be. Perhaps only promises have changed the cells.
    _, found = yield from look(setup)
    return (yield from _propose_over(setup, value, found)) if found and found == expected else Outcome.REFUSED


def _propose_over(setup: Setup, value: bytes, version: Version) -> Proposal:
    """Propose `value` over the cells as `version` last saw them."""
    sights = version.sights()
    state = judge(sights, setup.configuration)
    if not _shows(state, version):
        return Outcome.REFUSED
    return (yield from _propose(setup, value, sights, state))


def _shows(state: State, version: Version) -> TypeGuard[Choice]:
    settled = isinstance(state, Choice) and state.settled and (state.lineage, state.ballot)
    return settled == (version.lineage, version.ballot)


def _take_promise(version: Version) -> Ballot | None:
    """Take the ballot reserved for this version's proposer. Return None if there is none left."""
    try:
        return version.promised.pop()  # two threads may use one version at the same time
    except IndexError:
        return None


def settle(setup: Setup, sights: Sequence[Answer]) -> Proposal:
    """Re-propose an unsettled value, so that it is known to be chosen."""
    sights = list(sights)  # a late answer must not change what is proposed
    state = judge(sights, setup.configuration)
    if not isinstance(state, Choice):
        return Outcome.REFUSED
    return (yield from _propose(setup, state.value, sights, state))


def _propose(setup: Setup, value: bytes, sights: Sequence[Answer], state: Choice) -> Proposal:
    """Run both Paxos phases: swap promises onto the cell versions that were read, then accept on the results."""
    top = max(max(cell.promised, cell.accepted) for _, cell in state.cells.values() if cell)
    ballot = Ballot(top.round + 1, setup.proposer)
    requests = tuple(
        Write(sight.cell._replace(promised=ballot), sight.version) if sight and sight.cell else None
        for sight in map(state.cells.get, range(setup.servers))
    )
    answers = yield Round(requests, lambda answers: _is_decided(requests, answers, setup.needed))
    # Only the promises that have arrived by now: a later answer must not change what is sent.
    prepared = _written(requests, answers)
    if len(prepared) < setup.needed:
        return Outcome.REFUSED  # promises alone write nothing
    return (yield from _accept(setup, ballot, value, prepared, _seen(sights, state)))


def _accept(setup: Setup, ballot: Ballot, value: bytes, prepared: dict[int, Sight], seen: tuple[str, ...]) -> Proposal:
    following = Ballot(ballot.round + 1, setup.proposer)
    requests = tuple(
        Write(sight.cell.after(following, ballot, seen, value), sight.version) if sight and sight.cell else None
        for sight in map(prepared.get, range(setup.servers))
    )
    # Without a majority, wait for every response: until then it is unknown whether others can find the value.
    answers = yield Round(requests, lambda answers: _is_known(requests, answers, setup.needed), patient=False)
    lineage = next(sight.cell.lineage for sight in prepared.values() if sight.cell)
    return _outcome(setup, requests, answers, Version(lineage, ballot, requests, answers, [following]))


def create(setup: Setup, value: bytes) -> Proposal:
    """Write `value` if the register is empty, starting a new lineage that ignores all earlier cells.

    1. Hold: if any required cell has an accepted value, swap a promise onto the exact version read of each one.
    2. Take: replace the cells with empty ones, each with a new incarnation.
    3. Accept the value, giving each server the incarnations of all. Step 2 cannot include them before they are stored,
       or a long-delayed request could resurrect an incarnation that has since been lost.
    """
    sights = yield from read_all(setup)
    if not isinstance(judge(sights, setup.configuration), NoChoice):
        return Outcome.REFUSED
    room, is_blank = _find_room(sights, setup.needed)
    lineage, ballot = (FIRST if is_blank else LATER) + setup.fresh(), Ballot(1, setup.proposer)

    def take(version: Any) -> Write:
        blank = ("",) * setup.servers
        return Write(Acceptor(setup.configuration, lineage, setup.fresh(), ballot, NEVER, blank, b""), version)

    def hold(version: Any, cell: Acceptor | None) -> Write:
        held = cell and cell._replace(promised=Ballot(cell.promised.round + 1, setup.proposer))
        return Write(held, version) if held else take(version)

    if any(sight.cell and sight.cell.accepted != NEVER for sight in room.values()):
        # The cells were read at different moments, so a value may have been chosen unseen. The holds exclude that: they
        # succeed only if all cells are still as they were.
        holds = tuple(hold(*room[number]) if number in room else None for number in range(setup.servers))
        room = _written(holds, (yield Round(holds, lambda answers: _is_known(holds, answers, setup.servers))))
        if len(room) < sum(map(bool, holds)):
            return Outcome.REFUSED
    takes = tuple(take(room[number].version) if number in room else None for number in range(setup.servers))
    answers = yield Round(takes, lambda answers: _is_decided(takes, answers, setup.needed))
    taken = _written(takes, answers)
    if len(taken) < setup.needed:
        return Outcome.REFUSED
    words = {number: sight.cell.incarnation for number, sight in taken.items() if sight.cell}
    seen = tuple(words.get(number, "") for number in range(setup.servers))
    return (yield from _accept(setup, ballot, value, taken, seen))


def _find_room(sights: Sequence[Answer], needed: int) -> tuple[dict[int, Sight], bool]:
    """Return the cells for a new lineage to take, and whether none of them exists yet.

    Cells with an accepted value are taken only if the others are not a majority, so that concurrent creators do not
    destroy each other's value.
    """
    answered = {number: sight for number, sight in enumerate(sights) if isinstance(sight, Sight)}
    blank = {number: sight for number, sight in answered.items() if sight.version is None}
    if len(blank) >= needed:
        return blank, True
    unused = {n: sight for n, sight in answered.items() if sight.cell is None or sight.cell.accepted == NEVER}
    return (unused if len(unused) >= needed else answered), False


def repair(setup: Setup, chosen: Version) -> Generator[Round, Sequence[Answer], Version]:
    """Copy the chosen value to servers that lost or missed it. Return an equal version with updated cell versions.

    Nothing is repaired if the register has changed since `chosen`. A server that lost its cell gets a new incarnation,
    and counts again once a majority has accepted the next value with that incarnation in `seen`.
    """
    sights = yield from read_all(setup)
    state = judge(sights, setup.configuration)
    if not _shows(state, chosen):
        return chosen
    known = _seen(sights, state)
    writes = tuple(_repaired(setup, state, known, *numbered) for numbered in enumerate(sights))
    if any(writes):
        written = yield Round(writes, lambda answers: _is_known(writes, answers, setup.servers))
        sights = [_sight(w, a) if w else sight for w, a, sight in zip(writes, written, sights, strict=True)]
    # Drop the promise: a one-round write must not carry incarnations that were read after the promise was made.
    return Version(chosen.lineage, chosen.ballot, (Read(),) * setup.servers, sights)


def _repaired(setup: Setup, state: Choice, known: tuple[str, ...], number: int, sight: Answer) -> Write | None:
    """Return the write that repairs a server, or None if it did not respond or is up to date."""
    if not isinstance(sight, Sight):
        return None
    cell = sight.cell if sight.cell and sight.cell.lineage == state.lineage else None
    if cell and cell.accepted >= state.ballot:
        return None
    # A cell from another lineage counts as lost.
    incarnation = cell.incarnation if cell else setup.fresh()
    promised = max(cell.promised, state.ballot) if cell else state.ballot
    seen = (*known[:number], incarnation, *known[number + 1 :])
    return Write(
        Acceptor(setup.configuration, state.lineage, incarnation, promised, state.ballot, seen, state.value),
        sight.version,
    )


def _seen(sights: Sequence[Answer], state: Choice) -> tuple[str, ...]:
    """Return every server's incarnation, taken from the newest value's `seen` for servers that did not respond."""
    top = max((cell for _, cell in state.cells.values() if cell), key=lambda cell: cell.accepted)
    return tuple(
        (sight.cell.incarnation if sight.cell and sight.cell.lineage == state.lineage else "")
        if isinstance(sight, Sight)
        else known
        for sight, known in zip(sights, top.seen, strict=True)
    )


def _written(requests: Sequence[Request], answers: Sequence[Answer]) -> dict[int, Sight]:
    """Return the cells whose writes were acknowledged, as written."""
    return {
        number: Sight(answer, request.cell)
        for number, (request, answer) in enumerate(zip(requests, list(answers), strict=True))
        if isinstance(request, Write) and answer is not REFUSED and answer is not SILENT
    }


def _tally(requests: Sequence[Request], answers: Sequence[Answer]) -> tuple[int, int]:
    """Return how many writes were acknowledged, and how many are still pending."""
    answers = list(answers)  # a late answer may arrive meanwhile
    silent = answers.count(SILENT)  # includes servers that were skipped
    return len(answers) - silent - answers.count(REFUSED), silent - requests.count(None)


def _is_decided(requests: Sequence[Request], answers: Sequence[Answer], needed: int) -> bool:
    """Return whether a majority has written, or no longer can."""
    written, silent = _tally(requests, answers)
    return written >= needed or written + silent < needed


def _is_known(requests: Sequence[Request], answers: Sequence[Answer], needed: int) -> bool:
    """Return whether a majority has written, or every response has arrived."""
    written, silent = _tally(requests, answers)
    return written >= needed or not silent


def _outcome(
    setup: Setup, requests: Sequence[Request], answers: Sequence[Answer], version: Version
) -> Version | Outcome:
    written, silent = _tally(requests, answers)
    if written >= setup.needed:
        return version
    # If even one server accepted the value, other clients may find and settle it.
    return Outcome.UNKNOWN if written or silent else Outcome.REFUSED
