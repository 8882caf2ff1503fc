"""Several members of one group in this process: what a `ShardWorker` refuses, promises and tells."""

import asyncio
import contextlib
import re
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import patch

import pytest

from election import BadPolicy, Candidate, Event, ask_to_resign, open_register
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import ShardWorker, Term
from politics.runtime import multi_lease as lease_pool
from politics.sharding import run as pool
from tests.support.commands import politics
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE, until

Make = Callable[..., "Indexer"]


class Indexer(ShardWorker):
    """Notes what happens to it, and does what a test wants."""

    group, shards, lease_ttl, announce = "index", 12, 4.0, False

    def __init__(self, work: Callable[[int, Term], object] | None = None, **options: Any) -> None:
        super().__init__(**options)
        self.work = work or (lambda _shard, term: term.lost.wait())
        self.notes: list[tuple[str, int]] = []

    def on_assigned(self, shard: int, term: Term) -> None:
        self.notes.append(("assigned", shard))

    def perform(self, shard: int, term: Term) -> None:
        self.notes.append(("begun", shard))
        self.work(shard, term)
        self.notes.append(("done", shard))

    def on_revoked(self, shard: int) -> None:
        self.notes.append(("revoked", shard))


@pytest.fixture
def make() -> Iterator[Make]:
    """Make and start members that share a store; stopped at the end."""
    made: list[ShardWorker] = []
    store = f"memory://{uuid.uuid4().hex}"

    def start(work: Callable[[int, Term], object] | None = None, kind: type = Indexer, **options: Any) -> Any:
        made.append(kind(work, **{"store": store} | options) if kind is Indexer else kind(store=store, **options))
        made[-1].start()
        return made[-1]

    yield start
    for worker in made:
        worker.stop(grace=0.1)


def shared(*members: ShardWorker) -> list[int]:
    """How many shards each has, once all are owned and that is as even as the weights allow."""

    def found() -> list[int]:
        counts = [len(member.owned) for member in members]
        loads = [count / member.weight for count, member in zip(counts, members, strict=True)]
        return counts if sum(counts) == members[0].shards and max(loads) - min(loads) <= 1 else []

    return until(found, "an even rest")


def perform(self: ShardWorker, shard: int, term: Term) -> None:
    """Work."""


def generator(self: ShardWorker, shard: int, term: Term) -> Iterator[int]:
    """Work that is iterated."""
    yield 1


async def coroutine(self: ShardWorker, shard: int) -> None:
    """A hook that would have to be awaited."""


@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        ({"group": ""}, "Worker needs a group: set it on the class or pass group="),
        ({"shards": 0}, "Worker needs shards: say how many there are, on the class or with shards="),
        ({"shards": 1025}, "shards must be a whole number from 1 to 1024, not 1025"),
        ({"shards": 2.5}, "shards must be a whole number from 1 to 1024, not 2.5"),
        ({"shards": True}, "shards must be a whole number from 1 to 1024, not True"),
        ({"group": "x" * 78}, "a lease's name has 80 bytes at most, not 81"),
        ({"weight": 0}, "weight must be a number above 0, at most 1000, not 0"),
        ({"weight": float("nan")}, "weight must be a number above 0, at most 1000, not nan"),
        ({"weight": "2"}, "weight must be a number above 0, at most 1000, not '2'"),
        ({"grace": -1}, "grace must be a positive number of seconds"),
        ({"lease_ttl": 0}, "lease_ttl must be between 0.1 and 3600, not 0"),
        ({"announce": "no"}, "announce must be True or False, not 'no'"),
        ({"wieght": 2}, "Worker.wieght is no setting of a ShardWorker: did you mean weight?"),
        ({"on_asigned": perform}, "Worker.on_asigned is no method of a ShardWorker: did you mean on_assigned?"),
        ({"perform": generator}, "perform of Worker is a generator, and a call would run none of it"),
        ({"on_revoked": coroutine}, "on_revoked of Worker is an async function, and nobody awaits it"),
        ({"perform": ShardWorker.perform}, "Worker has no work: override perform(shard, term)"),
        ({"__init__": lambda self, **_: None}, "must call super().__init__(), with the arguments of a ShardWorker"),
    ],
)
def test_mistakes_are_refused(settings: dict[str, Any], sentence: str) -> None:
    """When the worker is made, or at the latest when it is started, in one sentence that names them."""
    right = {"group": "index", "shards": 12, "announce": False, "perform": perform}
    with pytest.raises(BadPolicy) as raised:
        type("Worker", (ShardWorker,), right | settings)(store="memory://unit").start()
    assert sentence in str(raised.value)


def test_shards_are_shared_by_whoever_is_there(make: Make) -> None:
    """One has them all; each that joins gets its part, and what one leaves is divided among the others."""
    first = make()
    assert shared(first) == [12]
    second, third = make(), make()
    assert sorted(shared(first, second, third)) == [4, 4, 4]
    kept = {*first.owned}
    second.stop()
    assert second.owned == ()
    assert sorted(shared(first, third)) == [6, 6]
    assert kept <= {*first.owned}


def test_a_member_of_more_weight_gets_more(make: Make) -> None:
    """One of weight 2 gets twice as many."""
    assert shared(make(weight=2), make()) == [8, 4]


def test_more_members_than_shards(make: Make) -> None:
    """Those who have none stand by, and take over when one leaves."""
    members = [make(shards=2) for _ in range(4)]
    until(lambda: sorted(len(member.owned) for member in members) == [0, 0, 1, 1], "an even rest")
    next(member for member in members if member.owned).stop()
    until(lambda: sorted(len(member.owned) for member in members) == [0, 0, 1, 1], "one that stood by")


def test_a_shard_is_not_waited_for_longer_than_its_record_says() -> None:
    """A member that could not know whether a shard was free takes it as soon as another one has handed it over."""
    store = open_register(f"memory://{uuid.uuid4().hex}")
    with patch.object(pool.ShardPool, "begin", lambda run, _finished: run):  # we are its thread
        member = Indexer(store=store, shards=1, lease_ttl=600.0)._start_run(None, lambda: None)
    (kept,) = member._stores

    def look() -> tuple[int, ...]:
        kept.poll_versions()
        member._poll_leases(kept)
        return member.owned

    with patch.object(store, "remembers", return_value=False):
        assert look() == ()
    other = Candidate(store, "index/0", member._policy).attempt(lambda _view: {})
    assert other
    assert look() == ()
    other.resign()
    assert look() == (0,)
    member.ask_to_stop("the test ends")
    until(lambda: not member._reap_finished(), "its work to end")


def test_the_order_of_things(make: Make) -> None:
    """Of each shard: it is assigned, its work begins and ends, it is revoked; and only then another one has it."""
    first = make()
    until(lambda: sum(what == "begun" for what, _ in first.notes) == 12, "all work to begin")
    second = make()
    shared(first, second)

    def told(member: Indexer, shard: int) -> list[str]:
        return [what for what, which in member.notes if which == shard]

    for shard in second.owned:
        assert told(first, shard)[-4:] == ["assigned", "begun", "done", "revoked"]
        until(lambda shard=shard: told(second, shard) == ["assigned", "begun"], "the next owner's work")


def test_work_that_returns_is_done_and_its_shard_stays(make: Make) -> None:
    """It is not begun again while the shard is ours."""
    member = make(lambda _shard, _term: None)
    shared(member)
    until(lambda: sum(what == "done" for what, _ in member.notes) == 12, "the end of all work")
    with contextlib.closing(open_register(member.store)) as register:
        assert ask_to_resign(register, "index/7")
    until(lambda: member.notes.count(("begun", 7)) == 2, "the next owner, who is the same")
    assert {member.notes.count(("begun", shard)) for shard in range(12) if shard != 7} == {1}


def test_work_that_fails_is_begun_again(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    """Its shard stays ours meanwhile; an event tells of each failure, also of a hook's."""
    failures = iter(range(3))
    events: list[Event] = []

    def work(shard: int, term: Term) -> None:
        if shard == 5 and next(failures, None) is not None:
            raise ValueError("a bad shard")
        term.lost.wait()

    with patch.object(pool, "FIRST_PAUSE", 0.01), patch.object(Indexer, "on_assigned", lambda *_: 1 / 0):
        member = make(work, on_event=events.append)
        until(lambda: member.notes.count(("begun", 5)) == 4, "the fourth try")
    failures_seen = [event for event in events if event.kind == "slot_failed"]
    failed = [event for event in failures_seen if "ZeroDivisionError" not in event.reason]
    assert len(failed) < len(failures_seen)
    assert [(event.group, event.reason) for event in failed] == [("index/5", "ValueError('a bad shard')")] * 3
    assert len({event.fence for event in failed}) == 1
    assert "index: the work of shard 5 failed, and is begun again in 0.0 s" in caplog.text
    assert "on_assigned" in caplog.text or "<lambda> failed for shard" in caplog.text


def test_work_that_does_not_stop_loses_its_lease_after_grace(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    """Another member has the shard then, and it is not taken back while the old work still runs here."""
    over = threading.Event()
    first = make(lambda _shard, _term: over.wait(DEADLINE), grace=0.3)
    shared(first)
    second = make()
    until(lambda: len(second.owned) >= 3, "some shards")
    taken = {*second.owned}
    assert "the work did not stop in time: its lease is given up" in caplog.text
    second.stop()
    assert not taken & {*first.owned}
    over.set()
    shared(first)


def test_work_that_was_given_up_is_not_waited_for_again(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    """`stop` returns at once although the work runs on, and the worker does not count as running."""
    over = threading.Event()
    member = make(lambda _shard, _term: over.wait(), shards=1, grace=0.1)
    until(lambda: ("begun", 0) in member.notes, "its work")
    with contextlib.closing(open_register(member.store)) as register:
        assert ask_to_resign(register, "index/0")
    until(lambda: "its lease is given up" in caplog.text and not member.owned, "the end of its lease")
    try:
        member.stop(grace=DEADLINE)
        assert not member.running
        assert member.notes == [("assigned", 0), ("begun", 0)]
        assert caplog.text.count("its lease is given up") == 1
    finally:
        over.set()


def test_async_work_of_all_shards_has_one_loop(make: Make) -> None:
    """So it can share clients and locks. It is cancelled when its shard is to go, while that is still ours."""
    loops: list[asyncio.AbstractEventLoop] = []
    cancelled: list[tuple[int, bool]] = []

    class Async(ShardWorker):
        group, shards, lease_ttl, announce = "index", 12, 4.0, False

        async def perform(self, shard: int, term: Term) -> None:
            loops.append(asyncio.get_running_loop())
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.append((shard, term.valid))

    first = make(kind=Async)
    until(lambda: len(loops) == 12, "all work to begin")
    assert shared(first, make()) == [6, 6]
    assert {shard for shard, _ in cancelled} >= {*range(12)} - {*first.owned}
    assert all(valid for _, valid in cancelled)
    assert len(set(loops)) == 1
    first.stop()
    assert {shard for shard, _ in cancelled} == {*range(12)}


def test_members_that_count_differently_do_not_share(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    """The second says so and waits until the first has stopped: the same key would be in two shards."""
    first = make()
    shared(first)
    second = make(shards=16)
    until(lambda: "another member has shards=12 and this one has 16" in caplog.text, "an error")
    assert second.owned == ()
    assert len(first.owned) == 12
    first.stop()
    assert shared(second) == [16]


def test_work_that_ends_the_process_ends_its_worker(make: Make) -> None:
    """Its other shards are handed over at once."""
    go = threading.Event()

    def work(shard: int, term: Term) -> None:
        if shard == 3 and go.is_set():
            sys.exit(3)
        while not term.lost.wait(0.01) and not (shard == 3 and go.is_set()):
            pass
        if shard == 3:
            sys.exit(3)

    first = make(work)
    shared(first)
    go.set()
    until(lambda: not first.running, "its end")
    assert isinstance(first._run.failure, SystemExit)
    assert shared(make()) == [12]


def test_a_store_that_is_silent_costs_the_shards_and_gives_them_back() -> None:
    """Whoever cannot prove any more that it owns a shard stops its work, and begins anew when the store is back."""
    link = FaultyStore(SystemClock()).link()
    with Indexer(store=link, lease_ttl=1.0) as member:
        shared(member)
        link.cut = True
        until(lambda: not member.owned, "the end of all leases")
        revoked = dict.fromkeys(range(12), "revoked")
        until(lambda: {shard: what for what, shard in member.notes} == revoked, "the end of all work")
        link.cut = False
        assert shared(member) == [12]


def test_a_silent_store_holds_up_the_end_once() -> None:
    """One of the leases finds out that the store does not answer, and the others do not wait for it too."""
    link = FaultyStore(SystemClock()).link()
    calls: list[str] = []
    with patch.object(lease_pool, "RESIGN_BACKOFF_SECONDS", DEADLINE), Indexer(store=link) as member:
        shared(member)
        link.cut, link.before = True, calls.append
    assert calls.count("swap") == 1


def test_status_says_who_has_which_shard(make: Make) -> None:
    """In short for people, and as JSON; the leases of the shards are no groups of their own."""
    member = make()
    shared(member)
    shown = politics("status", "--store", member.store, POLITICS_INTERFACES="127.0.0.1").out
    assert re.search(r"^index +sharded +- +12 shards +-$", shown, re.MULTILINE)
    assert "has 12: 0-11" in shown
    assert "index/" not in shown


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["run", "FILE:Letters", "--sticky"], "--sticky is for a TokenWorker, and FILE:Letters is a ShardWorker"),
        (["run", "FILE:Letters", "FILE:Letters"], "two of the workers are of the group 'letters/0'"),
        (["next", "FILE:Letters"], "FILE:Letters has no schedule: it works on its shards all the time"),
    ],
)
def test_commands_say_what_is_not_for_shards(words: list[str], sentence: str) -> None:
    """Wrong usage: status 2, and a sentence that names it."""
    file = str(ROOT / "examples" / "letters.py")
    ended = politics(*(word.replace("FILE", file) for word in words), POLITICS_STORE="memory://")
    assert (ended.status, sentence.replace("FILE", file) in ended.said) == (2, True), ended


def test_a_worker_can_be_started_again(make: Make) -> None:
    """While it runs it cannot."""
    member = make()
    with pytest.raises(RuntimeError, match="the worker of 'index' runs already"):
        member.start()
    member.stop()
    with member:
        assert shared(member) == [12]
    assert repr(member) == "<Indexer group='index' shards=12>"
