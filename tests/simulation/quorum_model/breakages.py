"""Deliberately broken variants of each quorum rule, to show that the model checker catches them."""

import contextlib
import functools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

from election.stores.quorum import rules
from election.stores.quorum.cells import NEVER, Acceptor, Ballot, NoChoice, Read, Snapshot, Write
from election.stores.quorum.rules import Choice, Round, Setup, Version, WriteFailure
from tests.simulation.quorum_model import world
from tests.simulation.quorum_model.explore import STEPS_PER_WORLD, LargeWorld, LeftBehind, SmallWorld, explore
from tests.simulation.quorum_model.small import OVERTAKEN, RECREATE, RECREATE_AND_USE, THREE_CREATORS
from tests.simulation.quorum_model.world import InvariantViolation, World
from tests.simulation.search import Trial, find_violation

_choice, _seen, _repaired, _propose, _accept = (
    rules._choice, rules._seen, rules._repaired, rules._propose, rules._accept,
)  # fmt: skip
_evaluate, _cells_to_take = rules.evaluate, rules._cells_to_take

MAX_SMALL_STATES = 5_000
MAX_SEEDS = 30_000
"""How many large worlds may be needed to expose a breakage. For the rarest, one in several thousand does."""


@dataclass(frozen=True)
class Breakage:
    """A set of patches that breaks one rule. It is tried in the `small` world, or else in large ones."""

    what: str
    patches: tuple[tuple[Any, str, Any], ...] = field(repr=False)
    small: SmallWorld | None = None

    @contextlib.contextmanager
    def __call__(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for place, name, replacement in self.patches:
                stack.enter_context(patch.object(place, name, replacement))
            world.replay.cache_clear()
            try:
                yield
            finally:
                world.replay.cache_clear()

    def __str__(self) -> str:
        return self.what


def catch(breakage: Breakage) -> Trial:
    """Return the first trial that exposes a breakage. Raises `NotReached` if there is none."""
    if breakage.small:  # it has no randomness
        return find_violation(breakage, functools.partial(_try_small_world, breakage, breakage.small), max_seeds=1)
    return find_violation(breakage, functools.partial(try_seed, breakage), MAX_SEEDS)


def try_seed(breakage: Breakage, seed: int) -> Trial:
    """Play one large world with the rule broken. `LeftBehind` is no safety violation, and counts only in `CAUGHT`."""
    with breakage():
        large = LargeWorld(seed)
        try:
            large.run(STEPS_PER_WORLD)
        except LeftBehind:
            return Trial(seed, large.steps, is_caught=breakage in CAUGHT)
        except InvariantViolation, AssertionError:
            return Trial(seed, large.steps, is_caught=True)
    return Trial(seed, large.steps, is_caught=False)


def _try_small_world(breakage: Breakage, small: SmallWorld, seed: int) -> Trial:
    states = list[World]()
    with breakage():
        try:
            explore(small, MAX_SMALL_STATES, states.append)
        except InvariantViolation, AssertionError:
            return Trial(seed, len(states), is_caught=True)
    return Trial(seed, len(states), is_caught=False)


def without_incarnations(snapshots: dict[int, Snapshot], members: Sequence[int]) -> bool:
    return len({cell.lineage for n in members if (cell := snapshots[n].cell) and cell.accepted > NEVER}) == 1


def without_lineages(snapshots: dict[int, Snapshot], members: Sequence[int]) -> bool:
    cells = {n: cell for n in members if (cell := snapshots[n].cell)}
    return all(cell.seen[n] == other.incarnation for cell in cells.values() for n, other in cells.items())


def checks_highest_cell_only(snapshots: dict[int, Snapshot], members: Sequence[int]) -> bool:
    """Checks `seen` only on the cell with the highest ballot."""
    cells = {n: cell for n in members if (cell := snapshots[n].cell)}
    top = max(cells.values(), key=lambda cell: cell.accepted)
    return all(top.seen[n] == other.incarnation and other.lineage == top.lineage for n, other in cells.items())


def keep_incarnation(setup: Setup, state: Choice, known: Any, number: int, snapshot: Any) -> Any:
    write = _repaired(setup, state, known, number, snapshot)
    if write and snapshot.cell:
        incarnation = snapshot.cell.incarnation
        seen = (*write.cell.seen[:number], incarnation, *write.cell.seen[number + 1 :])
        return Write(write.cell._replace(incarnation=incarnation, seen=seen), write.expected)
    return write


def keep_all_incarnations(setup: Setup, value: bytes) -> Any:
    """A create that keeps the incarnations of what it overwrites."""
    work = _create(setup, value)
    snapshots = list((yield next(work)))
    try:
        step = work.send(snapshots)
        if _holds(step):
            step = work.send((yield step))
    except StopIteration as end:
        return end.value
    takes = tuple(
        Write(w.cell._replace(incarnation=s.cell.incarnation), w.expected) if w and s.cell else w
        for w, s in zip(step.requests, snapshots, strict=True)
    )
    # The rest of `create`, with the modified writes.
    answers = yield Round(takes, step.enough)
    taken = rules._written(takes, answers)
    if len(taken) < setup.needed:
        return WriteFailure.REFUSED
    seen = tuple(taken[n].cell.incarnation if n in taken else "" for n in range(setup.servers))
    return (yield from rules._accept(setup, Ballot(1, setup.proposer), value, taken, seen))


_create = rules.create


def _holds(step: Round) -> bool:
    """Return whether this round of `create` is the hold phase, which preserves accepted values."""
    return any(isinstance(w, Write) and w.cell.accepted != NEVER for w in step.requests)


def create_without_hold(setup: Setup, value: bytes) -> Any:
    """Skips the hold phase."""
    work = _create(setup, value)
    snapshots = list((yield next(work)))
    try:
        step = work.send(snapshots)
        if _holds(step):
            pairs = zip(step.requests, snapshots, strict=True)
            step = work.send([snapshot.version if request else rules.NO_RESPONSE for request, snapshot in pairs])
        while True:
            step = work.send((yield step))
    except StopIteration as end:
        return end.value


def create_holding_a_majority(setup: Setup, value: bytes) -> Any:
    """Holds only a majority of the cells."""
    work = _create(setup, value)
    snapshots = list((yield next(work)))
    try:
        step = work.send(snapshots)
        if _holds(step):
            answers = list((yield step))
            held = rules._written(step.requests, answers)
            if len(held) < setup.needed:
                return WriteFailure.REFUSED
            # Give unheld cells an impossible version, so that taking them is refused.
            step = work.send(
                [
                    a if n in held or r is None else (-1, -1)
                    for n, (r, a) in enumerate(zip(step.requests, answers, strict=True))
                ]
            )
        while True:
            step = work.send((yield step))
    except StopIteration as end:
        return end.value


def create_in_one_round(setup: Setup, value: bytes) -> Any:
    requests: Any = (Read(),) * setup.servers
    snapshots = list((yield Round(requests, lambda answers: rules.NO_RESPONSE not in answers)))
    if not isinstance(rules.evaluate(snapshots, setup.configuration), NoChoice):
        return WriteFailure.REFUSED
    lineage, first = "l" + setup.fresh(), Ballot(1, setup.proposer)
    seen = tuple(setup.fresh() if isinstance(snapshot, Snapshot) else "" for snapshot in snapshots)
    following = Ballot(2, setup.proposer)
    requests = tuple(
        Write(Acceptor(setup.configuration, lineage, seen[n], following, first, seen, value), snapshot.version)
        if isinstance(snapshot, Snapshot)
        else None
        for n, snapshot in enumerate(snapshots)
    )
    answers = yield Round(requests, lambda answers: rules._is_decided(requests, answers, setup.needed))
    return rules._outcome(setup, requests, answers, Version(lineage, first, requests, answers, [following]))


def create_anyway(setup: Setup, value: bytes) -> Any:
    with patch.object(rules, "evaluate", lambda *_: NoChoice()):
        work = _create(setup, value)
        step = next(work)
    while True:
        answers = yield step
        with patch.object(rules, "evaluate", lambda *_: NoChoice()):
            try:
                step = work.send(answers)
            except StopIteration as end:
                return end.value


def minority_declares_loss(snapshots: Sequence[Any], configuration: str) -> Any:
    state = _evaluate(snapshots, configuration)
    return NoChoice() if isinstance(state, rules.NoQuorum) else state


def skip_promise_phase(setup: Setup, value: bytes, snapshots: Any, state: Choice) -> Any:
    """Skips the promise phase."""
    top = max(max(cell.promised, cell.accepted) for _, cell in state.cells.values() if cell)
    return _accept(setup, Ballot(top.round + 1, setup.proposer), value, state.cells, _seen(snapshots, state))


def prepare_updates_seen(setup: Setup, value: bytes, snapshots: Any, state: Choice) -> Any:
    seen = _seen(snapshots, state)
    work = _propose(setup, value, snapshots, state)
    step = next(work)
    requests = tuple(Write(w.cell._replace(seen=seen), w.expected) if w else None for w in step.requests)
    answers = yield Round(requests, lambda answers: rules._is_decided(requests, answers, setup.needed))
    prepared = rules._written(requests, answers)
    if len(prepared) < setup.needed:
        return WriteFailure.REFUSED
    ballot = next(w.cell.promised for w in requests if w)
    return (yield from _accept(setup, ballot, value, prepared, seen))


def accept_with_minority(setup: Setup, value: bytes, snapshots: Any, state: Choice) -> Any:
    """Accepts although fewer than a majority have promised."""
    work = _propose(setup, value, snapshots, state)
    step = next(work)
    answers = yield step
    prepared = rules._written(step.requests, answers)
    ballot = next(w.cell.promised for w in step.requests if w)
    if not prepared:
        return WriteFailure.REFUSED
    return (yield from _accept(setup, ballot, value, prepared, _seen(snapshots, state)))


def promise_nothing(setup: Setup, ballot: Ballot, value: bytes, prepared: Any, seen: Any) -> Any:
    """Accepts do not reserve the next ballot, but the proposer still uses it."""
    following = Ballot(ballot.round + 1, setup.proposer)
    requests = tuple(
        Write(s.cell._replace(promised=ballot, accepted=ballot, seen=seen, value=value), s.version) if s else None
        for s in map(prepared.get, range(setup.servers))
    )
    answers = yield Round(requests, lambda answers: rules._is_decided(requests, answers, setup.needed))
    lineage = next(s.cell.lineage for s in prepared.values())
    return rules._outcome(setup, requests, answers, Version(lineage, ballot, requests, answers, [following]))


def swap_unpromised(setup: Setup, value: bytes, expected: Version) -> Any:
    """Swaps in one round with the next ballot, whatever the cells have promised."""
    snapshots = expected.snapshots()
    state = rules.evaluate(snapshots, setup.configuration)
    if not isinstance(state, Choice) or (state.lineage, state.ballot) != (expected.lineage, expected.ballot):
        return WriteFailure.REFUSED
    with contextlib.suppress(IndexError):
        promised = expected.promised.pop()
        return (yield from rules._accept(setup, promised, value, state.cells, _seen(snapshots, state)))
    return (yield from rules._propose(setup, value, snapshots, state))


def swap_promised_again(setup: Setup, value: bytes, expected: Version) -> Any:
    left = list(expected.promised)
    work = _swap(setup, value, expected)
    try:
        step = next(work)
    except StopIteration as end:
        return end.value
    finally:
        expected.promised[:] = left
    while True:
        answers = yield step
        try:
            step = work.send(answers)
        except StopIteration as end:
            return end.value


_swap = rules.swap


def swap_above_promised(setup: Setup, value: bytes, expected: Version) -> Any:
    """Uses a ballot above the promised one, which no cell has promised."""
    snapshots = expected.snapshots()
    state = rules.evaluate(snapshots, setup.configuration)
    if not isinstance(state, Choice) or (state.lineage, state.ballot) != (expected.lineage, expected.ballot):
        return WriteFailure.REFUSED
    if expected.promised or state.settled:
        top = max(max(c.promised, c.accepted) for _, c in state.cells.values() if c)
        ballot = Ballot(top.round + 1, setup.proposer)
        return (yield from rules._accept(setup, ballot, value, state.cells, _seen(snapshots, state)))
    return (yield from rules._propose(setup, value, snapshots, state))


def swap_with_newer_seen(setup: Setup, value: bytes, expected: Version) -> Any:
    """A one-round swap that carries incarnations learned after its promise."""
    snapshots = expected.snapshots()
    state = rules.evaluate(snapshots, setup.configuration)
    if expected.promised and isinstance(state, Choice):
        ballot = expected.promised.pop()
        prepared = {
            n: snapshot for n, snapshot in state.cells.items() if snapshot.cell and snapshot.cell.promised == ballot
        }
        if len(prepared) >= setup.needed:
            return (yield from rules._accept(setup, ballot, value, prepared, _seen(snapshots, state)))
    return (yield from _swap(setup, value, expected))


def unsettled_read(setup: Setup) -> Any:
    """Treats any value as settled."""
    requests = (Read(),) * setup.servers
    answers = yield Round(requests, lambda answers: isinstance(rules.evaluate(answers, setup.configuration), Choice))
    state = rules.evaluate(answers, setup.configuration)
    if isinstance(state, Choice):
        return state, Version(state.lineage, state.ballot, requests, answers)
    return state, None


def repaired_counts(setup: Setup, state: Choice, known: Any, number: int, snapshot: Any) -> Any:
    """Gives a server that lost its cell its old incarnation back."""
    write = _repaired(setup, state, known, number, snapshot)
    top = max((cell for _, cell in state.cells.values() if cell), key=lambda cell: cell.accepted)
    if write and top.seen[number] and not (snapshot.cell and snapshot.cell.lineage == state.lineage):
        return Write(write.cell._replace(incarnation=top.seen[number], seen=top.seen), write.expected)
    return write


def repair_overwrites(setup: Setup, state: Choice, known: Any, number: int, snapshot: Any) -> Any:
    """Repairs over a newer value."""
    cell = snapshot.cell if isinstance(snapshot, Snapshot) else None
    if cell and cell.lineage == state.lineage and cell.accepted > state.ballot:
        lower = cell._replace(accepted=Ballot(0, "0"))
        write = _repaired(setup, state, known, number, Snapshot(snapshot.version, lower))
        return Write(write.cell._replace(promised=cell.promised), snapshot.version)
    return _repaired(setup, state, known, number, snapshot)


def repair_unsettled(setup: Setup, chosen: Version) -> Any:
    """Repairs with a value that may not be chosen."""
    snapshots = list((yield Round((Read(),) * setup.servers, lambda answers: rules.NO_RESPONSE not in answers)))
    state = rules.evaluate(snapshots, setup.configuration)
    if not isinstance(state, Choice):
        return chosen
    known = _seen(snapshots, state)
    writes = tuple(rules._repaired(setup, state, known, *numbered) for numbered in enumerate(snapshots))
    if any(writes):
        yield Round(
            writes, lambda answers: all(a is not rules.NO_RESPONSE for w, a in zip(writes, answers, strict=True) if w)
        )
    return chosen


def _has(snapshot: Any, state: Choice) -> bool:
    cell = snapshot.cell if isinstance(snapshot, Snapshot) else None
    return cell is not None and (cell.lineage, cell.accepted) == (state.lineage, state.ballot)


def repair_promised(setup: Setup, chosen: Version) -> Any:
    """Keeps the reserved ballot after a repair."""
    found = yield from _repair(setup, chosen)
    return replace(found, promised=chosen.promised)


_repair = rules.repair


def repair_without_reread(setup: Setup, chosen: Version) -> Any:
    """Repairs without checking whether the register has changed."""
    snapshots = chosen.snapshots()
    state = rules.evaluate(snapshots, setup.configuration)
    if not isinstance(state, Choice) or not state.settled or state.ballot != chosen.ballot:
        return chosen
    known = _seen(snapshots, state)
    missing = [n for n, s in enumerate(snapshots) if not _has(s, state)]
    reads = tuple(Read() if n in missing else None for n in range(setup.servers))
    answers = list((yield Round(reads, lambda answers: all(answers[n] is not rules.NO_RESPONSE for n in missing))))
    writes = tuple(
        rules._repaired(setup, state, known, n, answers[n]) if n in missing else None for n in range(setup.servers)
    )
    if any(writes):
        written = yield Round(
            writes, lambda answers: all(a is not rules.NO_RESPONSE for w, a in zip(writes, answers, strict=True) if w)
        )
        snapshots = [
            rules._snapshot(w, a) if w else rules.NO_RESPONSE if n in missing else s
            for n, (w, a, s) in enumerate(zip(writes, written, snapshots, strict=True))
        ]
    return Version(chosen.lineage, chosen.ballot, (Read(),) * setup.servers, snapshots)


def lowest(cells: dict[int, Snapshot], needed: int) -> Choice:
    held = [cell for _, cell in cells.values() if cell]
    low = min(held, key=lambda cell: cell.accepted)
    return Choice(low.lineage, low.accepted, low.value, sum(c.accepted == low.accepted for c in held) >= needed, cells)


def ballot_above_accepted(setup: Setup, value: bytes, snapshots: Any, state: Choice) -> Any:
    """Picks a ballot above the accepted ones, ignoring the promised ones."""
    top = max(cell.accepted for _, cell in state.cells.values() if cell)
    ballot = Ballot(top.round + 1, setup.proposer)
    requests = tuple(
        Write(s.cell._replace(promised=ballot), s.version) if s and s.cell else None
        for s in map(state.cells.get, range(setup.servers))
    )
    answers = yield Round(requests, lambda answers: rules._is_decided(requests, answers, setup.needed))
    prepared = rules._written(requests, answers)
    if len(prepared) < setup.needed:
        return WriteFailure.REFUSED
    return (yield from _accept(setup, ballot, value, prepared, _seen(snapshots, state)))


def settle_with_late_responses(setup: Setup, snapshots: Any) -> Any:
    """Lets late responses change what is proposed."""
    state = rules.evaluate(snapshots, setup.configuration)
    if not isinstance(state, Choice):
        return WriteFailure.REFUSED
    return (yield from _propose(setup, state.value, snapshots, state))


def seen_never_updated(snapshots: Sequence[Any], state: Choice) -> tuple[str, ...]:
    """Never updates `seen`."""
    top = max((cell for _, cell in state.cells.values() if cell), key=lambda cell: cell.accepted)
    return top.seen


def take_all(snapshots: Sequence[Any], needed: int) -> Any:
    answered = {number: snapshot for number, snapshot in enumerate(snapshots) if isinstance(snapshot, Snapshot)}
    return answered, all(snapshot.version is None for snapshot in answered.values())


def unknown_is_refused(setup: Setup, requests: Any, answers: Any, version: Version) -> Any:
    written = sum(answer not in (rules.REFUSED, rules.NO_RESPONSE, None) for answer in answers)
    return version if written >= setup.needed else WriteFailure.REFUSED


def always_first(snapshots: Sequence[Any], needed: int) -> Any:
    return _cells_to_take(snapshots, needed)[0], True


REPAIR_KEEPS_INCARNATION = Breakage(
    "a wiped server counts as soon as it is repaired", ((rules, "_repaired", repaired_counts),)
)
PROMISE_UPDATES_SEEN = Breakage("a promise also updates seen", ((rules, "_propose", prepare_updates_seen),))
"""Occurs once in several thousand worlds, so `test_quorum_rules.py` also scripts it."""

CAUGHT = (
    PROMISE_UPDATES_SEEN,
    REPAIR_KEEPS_INCARNATION,
    Breakage("incarnations are not compared", ((rules, "is_consistent", without_incarnations),)),
    Breakage("only the highest cell's seen is checked", ((rules, "is_consistent", checks_highest_cell_only),)),
    Breakage("a create overwrites an existing register", ((rules, "create", create_anyway),), RECREATE_AND_USE),
    Breakage("a minority decides that a register is lost", ((rules, "evaluate", minority_declares_loss),), RECREATE),
    Breakage("a create skips the hold phase", ((rules, "create", create_without_hold),), THREE_CREATORS),
    Breakage("a create holds only a majority", ((rules, "create", create_holding_a_majority),), THREE_CREATORS),
    Breakage("values are accepted without a promise", ((rules, "_propose", skip_promise_phase),)),
    Breakage("a minority of promises is enough", ((rules, "_propose", accept_with_minority),)),
    Breakage(
        "the next ballot is used without being reserved",
        ((rules, "_accept", promise_nothing), (rules, "swap", swap_unpromised)),
    ),
    Breakage("a promised ballot is used twice", ((rules, "swap", swap_promised_again),)),
    Breakage("a ballot above the promised one is used without a promise", ((rules, "swap", swap_above_promised),)),
    Breakage("a new ballot is not above what was promised", ((rules, "_propose", ballot_above_accepted),)),
    Breakage("any value read counts as settled", ((rules, "read_state", unsettled_read),)),
    Breakage("the lowest ballot is the state", ((rules, "_choice", lowest),)),
    Breakage("a repair copies an unchosen value", ((rules, "repair", repair_unsettled),)),
    Breakage("seen is never updated", ((rules, "_seen", seen_never_updated),)),
    Breakage("versions are compared over a restart", ((World, "comparable", True),)),
    Breakage(
        "a write that was overtaken counts as refused",
        ((World, "overtaken", staticmethod(lambda _: rules.REFUSED)),),
        OVERTAKEN,
    ),
    Breakage(
        "a write that was overtaken gets the current version",
        ((World, "overtaken", staticmethod(lambda version: version)),),
    ),
    Breakage("an unknown outcome counts as refused", ((rules, "_outcome", unknown_is_refused),)),
    Breakage("every lineage counts as the first", ((rules, "_cells_to_take", always_first),)),
)

SCRIPTED = (
    Breakage(
        "a one-round renewal carries incarnations read after its promise",
        ((rules, "repair", repair_promised), (rules, "swap", swap_with_newer_seen)),
    ),
    Breakage(
        "a cell keeps its incarnation when it changes its lineage",
        ((rules, "_repaired", keep_incarnation), (rules, "create", keep_all_incarnations)),
    ),
    Breakage("a create names incarnations that a server has not had yet", ((rules, "create", create_in_one_round),)),
)
"""Missed by random search in 400,000 steps. `test_quorum_rules.py` scripts a run that catches each."""

NEVER_CAUGHT = (
    # Not needed for safety: an incarnation belongs to one lineage, so matching incarnations imply a shared lineage.
    Breakage("lineages are not compared", ((rules, "is_consistent", without_lineages),)),
    # Not needed for safety: the hold phase already protects chosen values. The rule lets a create succeed with a
    # majority instead of every server that responded.
    Breakage("a create takes used cells although enough are unused", ((rules, "_cells_to_take", take_all),)),
    # A read finds the highest ballot in the consistent set, so any later ballot is in a cell that does not count.
    Breakage("a repair overwrites a later ballot", ((rules, "_repaired", repair_overwrites),)),
    # At worst this loses a newly created register, which data loss can do too. No invariant is violated.
    Breakage("a repair does not check whether the register has changed", ((rules, "repair", repair_without_reread),)),
    # A late response may reveal an incarnation newer than the proposal. The proof needs this rule, but no
    # counterexample is known.
    Breakage("late responses change what a settle accepts", ((rules, "settle", settle_with_late_responses),)),
)
