"""The quorum protocol: CASPaxos over servers of which a minority may lose data or stop responding. No I/O.

Each server holds one cell per name. `read_state`, `swap`, `create`, `settle` and `repair` are generators that yield a
`Round` of requests, receive the responses and return the outcome, so they need no sockets or clocks.
contributing/proof-quorum.md defines the terms and proves the protocol correct.

A server that has lost its cell may have forgotten a chosen value, so it must not count towards a majority. Its new cell
therefore gets a new random ID, its *incarnation*, and every cell lists in `seen` the incarnations that its writer knew.
A *consistent set* is a majority whose lists all name each other's current incarnations, and only such a set is read.

An accept that lists a new incarnation lets that server count again. The proposer must have read the incarnation before
it asked for its promises, because only then is its ballot sure to be above any chosen one that the server has
forgotten. Otherwise an old value could return.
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
    NO_RESPONSE,
    REFUSED,
    Acceptor,
    Ballot,
    ForeignCell,
    NoChoice,
    NoQuorum,
    Read,
    Request,
    Response,
    Snapshot,
    Write,
)


class Round(NamedTuple):
    """Requests that are sent together, one per server. None skips a server.

    The round may end as soon as `enough(responses)` is true, leaving the rest as `NO_RESPONSE`. Those requests may
    still take effect, and their late responses are written to the same list. With `wait_for_stragglers`, the round
    waits briefly for them.
    """

    requests: tuple[Request, ...]
    enough: Callable[[Sequence[Response]], bool]
    wait_for_stragglers: bool = True


@dataclass(frozen=True, slots=True)
class Choice:
    """A value read from the register.

    `cells` is the consistent set, keyed by server index. `settled` means that a majority accepted this exact ballot.
    """

    lineage: str
    ballot: Ballot
    value: bytes
    settled: bool
    cells: dict[int, Snapshot]


State = Choice | NoChoice | NoQuorum | ForeignCell


def majority(servers: int) -> int:
    """Return the size of a majority of `servers`."""
    return servers // 2 + 1


def evaluate(snapshots: Sequence[Response], configuration: str) -> State:
    """Derive the register's state from each server's response."""
    responded = {number: snapshot for number, snapshot in enumerate(snapshots) if isinstance(snapshot, Snapshot)}
    ours = dict[int, Snapshot]()
    for number, snapshot in responded.items():
        if snapshot.cell and snapshot.cell.configuration != configuration:
            return ForeignCell(number, newer=snapshot.cell.configuration == NEWER)
        if snapshot.cell and len(snapshot.cell.seen) == len(snapshots):
            ours[number] = snapshot
    needed = majority(len(snapshots))
    if len(responded) < needed:
        return NoQuorum()
    # Of the largest consistent sets, choose the one with the highest ballot, and prefer one in which it is settled.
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


def is_consistent(snapshots: dict[int, Snapshot], members: Sequence[int]) -> bool:
    """Return whether the cells share a lineage, and each has every member's current incarnation in its `seen`.

    This fails if one member has lost its data since another member's cell was written.
    """
    cells: dict[int, Acceptor] = {}
    for number in members:
        cell = snapshots[number].cell
        if cell:
            cells[number] = cell
    lineages = {cell.lineage for cell in cells.values()}
    if len(lineages) != 1:
        return False
    return all(cell.seen[number] == other.incarnation for cell in cells.values() for number, other in cells.items())


def _choice(cells: dict[int, Snapshot], needed: int) -> Choice:
    held = [cell for _, cell in cells.values() if cell]
    top = max(held, key=lambda cell: cell.accepted)
    settled = sum(cell.accepted == top.accepted for cell in held) >= needed
    return Choice(top.lineage, top.accepted, top.value, settled, cells)


@dataclass(frozen=True, slots=True)
class Version:
    """Identifies one accepted proposal. Equality depends only on the lineage and ballot.

    `requests` and `responses` are the round that observed it. Late responses are still added, so the next write can
    include the slowest server without having waited for it. `promised` holds the ballot, if any, that the round
    reserved for its proposer. It can be taken only once, because a ballot must never carry two values.
    """

    lineage: str
    ballot: Ballot
    requests: tuple[Request, ...] = field(compare=False)
    responses: Sequence[Response] = field(compare=False)
    promised: list[Ballot] = field(compare=False, default_factory=list)

    def snapshots(self) -> list[Response]:
        """Return each server's cell as last read or written."""
        return [_snapshot(*pair) for pair in zip(self.requests, self.responses, strict=True)]


def _snapshot(request: Request, response: Response) -> Response:
    """Return the cell that one request read or wrote, or `NO_RESPONSE` if it did neither."""
    if isinstance(request, Read):
        return response
    if isinstance(request, Write) and response is not REFUSED and response is not NO_RESPONSE:
        return Snapshot(response, request.cell)
    return NO_RESPONSE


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


class WriteFailure(enum.Enum):
    """The outcome of a write that is not known to have succeeded."""

    REFUSED = "refused"
    """Nothing was written, and nothing will be."""
    UNKNOWN = "unknown"
    """It may have been written, or may still be."""


Proposal = Generator[Round, Sequence[Response], Version | WriteFailure]


def read_state(setup: Setup) -> Generator[Round, Sequence[Response], tuple[State, Version | None]]:
    """Return the register's state, and its version if the value is settled."""

    def enough(responses: Sequence[Response]) -> bool:
        state = evaluate(responses, setup.configuration)
        return isinstance(state, Choice) and state.settled

    requests = (Read(),) * setup.servers
    responses = yield Round(requests, enough)
    state = evaluate(responses, setup.configuration)
    if isinstance(state, Choice) and state.settled:
        return state, Version(state.lineage, state.ballot, requests, responses)
    return state, None


def read_all(setup: Setup) -> Generator[Round, Sequence[Response], list[Response]]:
    """Return every server's cell, waiting for all responses."""
    requests = (Read(),) * setup.servers
    responses = yield Round(requests, lambda responses: NO_RESPONSE not in responses)
    return list(responses)


def swap(setup: Setup, value: bytes, expected: Version) -> Proposal:
    """Write `value` if the register is at version `expected`, and return the new version.

    This takes one round if the same proposer wrote `expected`, since that write reserved the next ballot, and otherwise
    two. Promises change the cells but not the register's version, so the cell versions in `expected` may be stale.
    After a refusal, read again and retry once if the register is still at `expected`.
    """
    ballot = _take_promise(expected)
    if ballot:
        # Reuse the `seen` of the write that made the promise. An incarnation that was read since then needs a new
        # promise, as the module docstring explains.
        prepared = _written(expected.requests, expected.responses)
        seen = next(snapshot.cell.seen for snapshot in prepared.values() if snapshot.cell)
        outcome = yield from _accept(setup, ballot, value, prepared, seen)
    else:
        outcome = yield from _propose_over(setup, value, expected)
    if outcome is not WriteFailure.REFUSED:
        return outcome
    # Nothing was written, and nothing will be. Perhaps only promises have changed the cells.
    _, found = yield from read_state(setup)
    if found and found == expected:
        return (yield from _propose_over(setup, value, found))
    return WriteFailure.REFUSED


def _propose_over(setup: Setup, value: bytes, version: Version) -> Proposal:
    """Propose `value` over the cells as `version` last saw them."""
    snapshots = version.snapshots()
    state = evaluate(snapshots, setup.configuration)
    if not _is_settled_at(state, version):
        return WriteFailure.REFUSED
    return (yield from _propose(setup, value, snapshots, state))


def _is_settled_at(state: State, version: Version) -> TypeGuard[Choice]:
    if not (isinstance(state, Choice) and state.settled):
        return False
    return (state.lineage, state.ballot) == (version.lineage, version.ballot)


def _take_promise(version: Version) -> Ballot | None:
    """Take the ballot reserved for this version's proposer. Return None if there is none left."""
    try:
        return version.promised.pop()  # atomic, so if two threads use one version, only one gets the ballot
    except IndexError:
        return None


def settle(setup: Setup, snapshots: Sequence[Response]) -> Proposal:
    """Re-propose an unsettled value, so that it is known to be chosen."""
    snapshots = list(snapshots)  # a late answer must not change what is proposed
    state = evaluate(snapshots, setup.configuration)
    if not isinstance(state, Choice):
        return WriteFailure.REFUSED
    return (yield from _propose(setup, state.value, snapshots, state))


def _propose(setup: Setup, value: bytes, snapshots: Sequence[Response], state: Choice) -> Proposal:
    """Run both Paxos phases: swap promises onto the cell versions that were read, then accept on the results."""
    top = max(max(cell.promised, cell.accepted) for _, cell in state.cells.values() if cell)
    ballot = Ballot(top.round + 1, setup.proposer)
    promises = {
        number: Write(cell._replace(promised=ballot), version)
        for number, (version, cell) in state.cells.items()
        if cell
    }
    requests = _requests(setup, promises)
    responses = yield Round(requests, lambda responses: _is_decided(requests, responses, setup.needed))
    # Only the promises that have arrived by now: a later answer must not change what is sent.
    prepared = _written(requests, responses)
    if len(prepared) < setup.needed:
        return WriteFailure.REFUSED  # promises alone write nothing
    return (yield from _accept(setup, ballot, value, prepared, _seen(snapshots, state)))


def _accept(
    setup: Setup, ballot: Ballot, value: bytes, prepared: dict[int, Snapshot], seen: tuple[str, ...]
) -> Proposal:
    """Run the second Paxos phase. The same writes promise the following ballot, for the proposer's next swap."""
    following = Ballot(ballot.round + 1, setup.proposer)
    accepts = {
        number: Write(cell.after(following, ballot, seen, value), version)
        for number, (version, cell) in prepared.items()
        if cell
    }
    requests = _requests(setup, accepts)
    # Without a majority, wait for every response: until then it is unknown whether others can find the value.
    responses = yield Round(
        requests, lambda responses: _is_known(requests, responses, setup.needed), wait_for_stragglers=False
    )
    lineage = next(snapshot.cell.lineage for snapshot in prepared.values() if snapshot.cell)
    return _outcome(setup, requests, responses, Version(lineage, ballot, requests, responses, [following]))


def create(setup: Setup, value: bytes) -> Proposal:
    """Write `value` if the register is empty, starting a new lineage that ignores all earlier cells.

    The *targets* are the cells that `_cells_to_take` selects.

    1. Hold: if any target has an accepted value, check that no target has changed since it was read, by swapping a
       promise onto each one. This destroys no value, so it is still safe to give up.
    2. Take: replace the targets with empty cells, each with a new incarnation.
    3. Accept the value, giving each server the incarnations of all. Step 2 cannot include them before they are stored,
       or a long-delayed request could resurrect an incarnation that has since been lost.
    """
    snapshots = yield from read_all(setup)
    if not isinstance(evaluate(snapshots, setup.configuration), NoChoice):
        return WriteFailure.REFUSED
    targets, is_blank = _cells_to_take(snapshots, setup.needed)
    prefix = FIRST if is_blank else LATER
    lineage = prefix + setup.fresh()
    ballot = Ballot(1, setup.proposer)

    def take(version: Any) -> Write:
        blank = ("",) * setup.servers
        return Write(Acceptor(setup.configuration, lineage, setup.fresh(), ballot, NEVER, blank, b""), version)

    def hold(version: Any, cell: Acceptor | None) -> Write:
        if cell is None:  # a promise needs a cell, so write an empty one. Step 2 replaces it like any other
            return take(version)
        higher = Ballot(cell.promised.round + 1, setup.proposer)
        return Write(cell._replace(promised=higher), version)

    # 1. Hold.
    if any(snapshot.cell and snapshot.cell.accepted != NEVER for snapshot in targets.values()):
        # The cells were read at different moments, so a value may have been chosen unseen. The holds exclude that: they
        # succeed only if all cells are still as they were.
        holds = _requests(setup, {number: hold(version, cell) for number, (version, cell) in targets.items()})
        responses = yield Round(holds, lambda responses: _is_known(holds, responses, setup.servers))
        held = _written(holds, responses)
        if len(held) < len(targets):
            return WriteFailure.REFUSED
        targets = held  # the same servers, with the cell versions that the holds have created

    # 2. Take.
    takes = _requests(setup, {number: take(snapshot.version) for number, snapshot in targets.items()})
    responses = yield Round(takes, lambda responses: _is_decided(takes, responses, setup.needed))
    taken = _written(takes, responses)
    if len(taken) < setup.needed:
        return WriteFailure.REFUSED

    # 3. Accept.
    incarnations = {number: snapshot.cell.incarnation for number, snapshot in taken.items() if snapshot.cell}
    seen = tuple(incarnations.get(number, "") for number in range(setup.servers))
    return (yield from _accept(setup, ballot, value, taken, seen))


def _cells_to_take(snapshots: Sequence[Response], needed: int) -> tuple[dict[int, Snapshot], bool]:
    """Return the cells for a new lineage to take, and whether none of them exists yet.

    Cells with an accepted value are taken only if the others are not a majority, so that concurrent creators do not
    destroy each other's value.
    """
    responded = {number: snapshot for number, snapshot in enumerate(snapshots) if isinstance(snapshot, Snapshot)}
    blank = {number: snapshot for number, snapshot in responded.items() if snapshot.version is None}
    if len(blank) >= needed:
        return blank, True
    unused = {
        n: snapshot for n, snapshot in responded.items() if snapshot.cell is None or snapshot.cell.accepted == NEVER
    }
    if len(unused) >= needed:
        return unused, False
    return responded, False


def repair(setup: Setup, chosen: Version) -> Generator[Round, Sequence[Response], Version]:
    """Copy the chosen value to servers that lost or missed it. Return an equal version with updated cell versions.

    Nothing is repaired if the register has changed since `chosen`. A server that lost its cell gets a new incarnation,
    and counts again once a majority has accepted the next value with that incarnation in `seen`.
    """
    snapshots = yield from read_all(setup)
    state = evaluate(snapshots, setup.configuration)
    if not _is_settled_at(state, chosen):
        return chosen
    known = _seen(snapshots, state)
    writes = tuple(_repaired(setup, state, known, number, snapshot) for number, snapshot in enumerate(snapshots))
    if any(writes):
        responses = yield Round(writes, lambda responses: _is_known(writes, responses, setup.servers))
        snapshots = [
            _snapshot(write, response) if write else snapshot
            for write, response, snapshot in zip(writes, responses, snapshots, strict=True)
        ]
    # These snapshots may have incarnations that are newer than the promise in `chosen`. Leave that promise out, so that
    # the next swap asks for a new one before it lists them in `seen` (see the module docstring).
    return Version(chosen.lineage, chosen.ballot, (Read(),) * setup.servers, snapshots)


def rejoin(setup: Setup, value: bytes, chosen: Version) -> Generator[Round, Sequence[Response]]:
    """Make the servers that lost the chosen `value` count again. This does nothing if the register has changed."""
    repaired = yield from repair(setup, chosen)
    # A repaired server counts only after the next write, so write the same value again.
    rewritten = yield from swap(setup, value, repaired)
    if isinstance(rewritten, Version):
        yield from repair(setup, rewritten)


def _repaired(setup: Setup, state: Choice, known: tuple[str, ...], number: int, snapshot: Response) -> Write | None:
    """Return the write that repairs a server, or None if it did not respond or is up to date."""
    if not isinstance(snapshot, Snapshot):
        return None
    cell = snapshot.cell
    if cell and cell.lineage == state.lineage:
        if cell.accepted >= state.ballot:
            return None
        incarnation = cell.incarnation
        promised = max(cell.promised, state.ballot)
    else:  # the cell is lost. One from another lineage counts as lost too
        incarnation = setup.fresh()
        promised = state.ballot
    seen = (*known[:number], incarnation, *known[number + 1 :])
    return Write(
        Acceptor(setup.configuration, state.lineage, incarnation, promised, state.ballot, seen, state.value),
        snapshot.version,
    )


def _seen(snapshots: Sequence[Response], state: Choice) -> tuple[str, ...]:
    """Return the `seen` for a write that follows these reads: each server's incarnation, as far as it is known.

    A server that did not respond keeps its entry from the newest value. One that has no cell of this lineage gets "".
    """
    top = max((cell for _, cell in state.cells.values() if cell), key=lambda cell: cell.accepted)
    seen = []
    for snapshot, known in zip(snapshots, top.seen, strict=True):
        if not isinstance(snapshot, Snapshot):
            seen.append(known)
        elif snapshot.cell and snapshot.cell.lineage == state.lineage:
            seen.append(snapshot.cell.incarnation)
        else:
            seen.append("")
    return tuple(seen)


def _requests(setup: Setup, writes: dict[int, Write]) -> tuple[Request, ...]:
    """Return a round's requests for these writes, which are keyed by server index. Other servers are skipped."""
    return tuple(map(writes.get, range(setup.servers)))


def _written(requests: Sequence[Request], responses: Sequence[Response]) -> dict[int, Snapshot]:
    """Return the cells whose writes were acknowledged, as written."""
    return {
        number: Snapshot(response, request.cell)
        for number, (request, response) in enumerate(zip(requests, list(responses), strict=True))
        if isinstance(request, Write) and response is not REFUSED and response is not NO_RESPONSE
    }


def _tally(requests: Sequence[Request], responses: Sequence[Response]) -> tuple[int, int]:
    """Return how many writes were acknowledged, and how many are still pending."""
    responses = list(responses)  # a late answer may arrive meanwhile
    silent = responses.count(NO_RESPONSE)
    written = len(responses) - silent - responses.count(REFUSED)
    pending = silent - requests.count(None)  # servers that were skipped are silent too
    return written, pending


def _is_decided(requests: Sequence[Request], responses: Sequence[Response], needed: int) -> bool:
    """Return whether a majority has written, or no longer can."""
    written, pending = _tally(requests, responses)
    return written >= needed or written + pending < needed


def _is_known(requests: Sequence[Request], responses: Sequence[Response], needed: int) -> bool:
    """Return whether `needed` servers have written, or every response has arrived.

    To wait for every response, pass the number of servers as `needed`.
    """
    written, pending = _tally(requests, responses)
    return written >= needed or not pending


def _outcome(
    setup: Setup, requests: Sequence[Request], responses: Sequence[Response], version: Version
) -> Version | WriteFailure:
    written, pending = _tally(requests, responses)
    if written >= setup.needed:
        return version
    # If even one server accepted the value, other clients may find and settle it.
    return WriteFailure.UNKNOWN if written or pending else WriteFailure.REFUSED
