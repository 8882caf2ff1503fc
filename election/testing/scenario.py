"""A small language for election scenarios, with one step per line.

    candidates 3
    ttl 10
    tick 1            # advance 1 s, while live candidates poll, renew and campaign
    leader? 1
    kill 1
    leader within 10.5
    fence grew?

`Scenario.WORDS` lists the steps. A `Verifier` checks throughout that there are never two leaders.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from election.candidate import Candidate
from election.cell import ask_to_resign, forget, read_record
from election.clock import Clock
from election.errors import BadRecord, StoreUnavailable
from election.lease import LeasePolicy
from election.record import Record
from election.register import Cell
from election.renewer import LeaseRenewer
from election.term import RESIGN_REQUESTED, LeaseTerm
from election.testing.fakes import FakeClock, Fault, FaultyStore
from election.testing.verifier import Claim, Verifier

NAME = "scenario"


class ScenarioFailed(AssertionError):
    """Raised when a scenario step is invalid or its assertion fails. The message includes the line number."""


class _Member:
    """A simulated process: one candidate with its own clock and store connection."""

    def __init__(self, number: int, store: FaultyStore, clock: Clock, rate: float, policy: LeasePolicy) -> None:
        self.who = str(number)
        self.link = store.link()
        self.rate = rate
        self.clock = clock
        self.renewer = LeaseRenewer(clock)
        self.candidate = Candidate(
            self.link, NAME, policy, clock=clock, renew_with=lambda _register, term: self.renewer.add(term)
        )
        self.term: LeaseTerm | None = None
        self.alive = True
        self.willing = True
        self.paused = 0  # a count, because pauses can overlap
        self.error = ""

    @property
    def valid(self) -> bool:
        return self.alive and self.term is not None and self.term.valid

    def step(self) -> None:
        self.error = ""
        try:
            self.renewer.renew_due()
            if not self.valid and self.willing:
                term = self.candidate.attempt()
                if term:
                    self.term = term
        except (StoreUnavailable, BadRecord) as exc:
            self.error = f"{type(exc).__name__}: {exc}"


class Scenario:
    """A simulated cluster of candidates and one store, driven by a script."""

    WORDS = """
    candidates N · ttl S · drift D · store age S                (setup: these come first)
    clock N RATE [OFFSET]      candidate N's clock runs RATE times as fast and is OFFSET seconds ahead
    join                       add a candidate
    tick S                     advance S seconds
    leader within S            advance until there is a leader, for at most S seconds
    cut store from N · heal N · kill N · pause N · resume N · resign N · stand N · ask
    pause N before swap for S · pause N after swap for S       applies to its next swap only
    lose swap of N · lose answer of N · delay swap of N · spare swap of N       each applies to one upcoming swap
    deliver                    apply the delayed swaps
    restart store · flush store · evict · corrupt
    backup · restore           copy the store's contents, and restore them in a new generation
    forget · delete            an operator runs `politics forget`, or deletes the record manually
    leader? N|none · valid? N yes|no · asked? N yes|no · trouble? N yes|no · state? WORD|foreign|none
    fence grew? · fence kept?                                   compared with the previous such assertion
    """

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.verifier = Verifier()
        self.store = FaultyStore(self.clock)
        self.members: dict[str, _Member] = {}
        self._policy = LeasePolicy()
        self._clocks: dict[str, tuple[float, float]] = {}
        self._fence = 0
        self._backup: dict[str, Cell] = {}

    def run(self, text: str, source: str = "scenario") -> None:
        """Run the script `text`. A `#` starts a comment.

        Raises:
            ScenarioFailed: a step is invalid or fails. The message starts with `source` and the line number.
        """
        for number, line in enumerate(text.splitlines(), start=1):
            words = line.partition("#")[0].split()
            if words:
                try:
                    self.step(*words)
                except (AssertionError, LookupError, TypeError, ValueError) as exc:
                    states = ", ".join(f"{m.who}: {m.term} {m.error}" for m in self.members.values())
                    raise ScenarioFailed(f"{source}:{number}: {line.strip()}: {exc} ({states})") from exc

    def step(self, *words: str) -> None:
        """Run one step, given as its words."""
        match words:
            case ("candidates", count):
                for _ in range(int(count)):
                    self.step("join")
            case ("ttl", seconds):
                self._policy = LeasePolicy(float(seconds), self._policy.drift)
            case ("drift", drift):
                self._policy = LeasePolicy(self._policy.ttl, float(drift))
            case ("store", "age", seconds):
                self.store = FaultyStore(self.clock, float(seconds))
            case ("clock", who, rate, *rest):
                offset = rest or ["0"]
                self._clocks[who] = float(rate), float(*offset)
            case ("join",):
                self._join()
            case ("tick", seconds):
                self._run(float(seconds), until=lambda: False)
            case ("leader", "within", seconds):
                self._run(float(seconds), until=lambda: bool(self._leaders()))
                assert self._leaders(), "there is no leader"
            case _:
                self._affect_member(*words)
        self._verify()

    # Each of these methods passes the steps that it does not know to the next.

    def _affect_member(self, *words: str) -> None:
        match words:
            case ("cut", *_, who):
                self.members[who].link.cut = True
            case ("heal", *_, who):
                self.members[who].link.cut = False
            case ("kill", who):
                self.members[who].alive = False
            case ("pause", who):
                self.members[who].paused += 1
            case ("resume", who):
                self.members[who].paused -= 1
            case ("pause", who, ("before" | "after") as when, "swap", "for", seconds):
                self._pause_around_swap(self.members[who], when, float(seconds))
            case ("resign", who):
                self._set_willing(self.members[who], willing=False)
            case ("stand", who):
                self._set_willing(self.members[who], willing=True)
            case _:
                self._fail_swap(*words)

    def _fail_swap(self, *words: str) -> None:
        match words:
            case ("spare", "swap", "of", who):
                self.members[who].link.fail(None)
            case ("lose", "swap", "of", who):
                self.members[who].link.fail(Fault.DROPPED)
            case ("lose", "answer", "of", who):
                self.members[who].link.fail(Fault.UNANSWERED)
            case ("delay", "swap", "of", who):
                self.members[who].link.fail(Fault.DELAYED)
            case ("deliver",):
                self.store.deliver()
            case _:
                self._affect_store(*words)

    def _affect_store(self, *words: str) -> None:
        match words:
            case ("restart", "store"):
                self.store.restart()
            case ("flush", "store"):
                self.store.flush()
            case ("evict",):
                self.store.evict(NAME)
            case ("corrupt",):
                self.store.corrupt(NAME)
            case ("backup",):
                self._backup = dict(self.store.cells)
            case ("restore",):
                self.store.restore(self._backup)
            case _:
                self._act_as_operator(*words)

    def _act_as_operator(self, *words: str) -> None:
        match words:
            case ("ask",):
                ask_to_resign(self.store.link(), NAME, clock=self.clock)
            case ("forget",):
                forget(self.store.link(), NAME, clock=self.clock)
            case ("delete",):
                self.store.cells.pop(NAME, None)
            case _:
                self._assert(*words)

    def _assert(self, *words: str) -> None:
        match words:
            case ("leader?", *who):
                leaders = " ".join(member.who for member in self._leaders())
                _assert_equal(leaders or "none", " ".join(who))
            case ("valid?", who, answer):
                _assert_equal(self.members[who].valid, answer)
            case ("asked?", who, answer):
                term = self.members[who].term
                _assert_equal(term is not None and term.reason == RESIGN_REQUESTED, answer)
            case ("trouble?", who, answer):
                _assert_equal(bool(self.members[who].error), answer)
            case ("state?", answer):
                record, _ = read_record(self.store.link(), NAME)
                _assert_equal(_state_word(record), answer)
            case ("fence", ("grew?" | "kept?") as how):
                before = self._fence
                self._fence = max((term.fence for term in self.verifier.terms), default=0)
                outcome = "grew?" if self._fence > before else "kept?"
                assert outcome == how, f"the fence was {before} and is now {self._fence}"
            case _:
                raise ValueError("unknown step")

    def _join(self) -> None:
        number = len(self.members) + 1
        rate, offset = self._clocks.get(str(number), (1.0, 0.0))
        self.members[str(number)] = _Member(number, self.store, self.clock.skewed(rate, offset), rate, self._policy)

    def _set_willing(self, member: _Member, willing: bool) -> None:
        member.willing = willing
        if member.term and not willing:
            member.term.resign()

    def _leaders(self) -> list[_Member]:
        return [member for member in self.members.values() if member.valid]

    def _run(self, seconds: float, until: Callable[[], bool]) -> None:
        end = self.clock.now() + seconds
        while self.clock.now() < end and not until():
            self.clock.advance(min(self._policy.poll, end - self.clock.now()))
            for member in self.members.values():
                if member.alive and not member.paused:
                    member.step()
                self._verify()

    def _verify(self) -> None:
        """Report each term's validity to the verifier, converted to true time."""
        now = self.clock.now()
        for member in self.members.values():
            if member.term and member.valid:
                until = now + member.term.remaining() / member.rate
                self.verifier.claim(Claim(now, until, member.term.fence, member.who))
            elif member.term:
                self.verifier.end(member.term.fence, now)

    def _pause_around_swap(self, member: _Member, when: str, seconds: float) -> None:
        """Pause the member at its next swap. `when` names the hook of its link: "before" or "after"."""

        def pause(method: str) -> None:
            if method.startswith("swap"):  # `swap` or `swap_many`
                setattr(member.link, when, lambda _method: None)
                with _paused(member):
                    self._run(seconds, until=lambda: False)

        setattr(member.link, when, pause)


@contextmanager
def _paused(member: _Member) -> Iterator[None]:
    member.paused += 1
    yield
    member.paused -= 1


def _state_word(record: Record | None) -> str:
    if record is None:
        return "none"
    if record.foreign:
        return "foreign"
    return record.state.value


def _assert_equal(found: bool | str, wanted: str) -> None:
    if isinstance(found, bool):
        found = "yes" if found else "no"
    assert found == wanted, f"it is {found}"
