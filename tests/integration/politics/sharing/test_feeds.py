"""Feeds: whoever is elected reads a source, each item goes to one worker, and none is lost."""

import contextlib
import itertools
import json
import re
import sqlite3
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import politics.sharing.assignment_table
import politics.sharing.feeds.sources
from discovery.errors import CannotTravel
from election import BadPolicy, BadStoreURL, look, open_register
from politics import feed, items, lines, rows
from politics.leading import Options
from politics.ops.overview.row import describe
from tests.support.commands import politics as command
from tests.support.processes import ROOT, Process, run, running
from tests.support.servers.memcached import Memcached
from tests.support.terminal import terminal
from tests.support.waiting import DEADLINE, SOON, until

_stores = (f"memory://feeds{number}" for number in itertools.count(1))


@pytest.fixture
def place() -> Options:
    """A store of this test's own, in this process, in which elections are immediate."""
    return {"store": next(_stores), "lease_ttl": 4.0}


def work(name: str, place: Options, count: int = 1, do: Callable[[Any], object] = lambda _: None) -> list[list[Any]]:
    """Let so many threads work until all is done; return what each was given."""
    given: list[list[Any]] = [[] for _ in range(count)]

    def take(found: list[Any]) -> None:
        for item in items(name, **place):
            found.append(item)
            do(item)

    threads = [threading.Thread(target=take, args=(found,)) for found in given]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return given


def test_each_item_goes_to_one_worker(place: Options) -> None:
    """Everybody gets some, and all loops end when all is done."""
    barrier = threading.Barrier(3)
    with feed("numbers", range(300), **place):
        given = work("numbers", place, 3, lambda item: barrier.wait(DEADLINE) if item < 3 else None)
    assert sorted(itertools.chain(*given)) == list(range(300))
    assert all(given)


def test_whoever_comes_later_finds_the_end(place: Options, caplog: pytest.LogCaptureFixture) -> None:
    """A loop that begins then has nothing to do, who would feed again is told how, and `politics status` shows it."""
    with feed("numbers", range(3), **place) as numbers:
        assert work("numbers", place) == [[0, 1, 2]]
        numbers.wait()
    assert work("numbers", place) == [[]]
    with feed("numbers", range(3), **place) as numbers:
        numbers.wait()
    with contextlib.closing(open_register(place["store"])) as register:
        assert describe(partial(look, register), "numbers", "", 0.0)["feed"] == {
            "items": 3,
            "done": 3,
            "hands": {},
            "aside": 0,
        }
    assert "all 3 items were done before this process came. Feed others under another name" in caplog.text


def work_until_two(name: str, place: Options) -> None:
    """Fail in the item 2."""
    for number in items(name, **place):
        assert number >= 1
        1 // (number - 2)


def test_an_item_is_done_when_the_loop_comes_back(place: Options) -> None:
    """It is given to somebody else after a break, and after an error and a pause, unless it was called done."""
    with feed("numbers", range(6), **place):
        for number in items("numbers", **place):
            if number == 1:
                break
        with pytest.raises(ZeroDivisionError):
            work_until_two("numbers", place)
        numbers, given = items("numbers", **place), list[int]()
        for number in numbers:
            given.append(number)  # 2 may be among them: its pause is short
            if number == 3:
                numbers.done()
                break
        assert sorted(itertools.chain(given, *work("numbers", place))) == [2, 3, 4, 5]


@pytest.mark.parametrize("are_moved", [False, True])
def test_a_bad_item_is_set_aside_until_somebody_deals_it_again(
    old_store: str, caplog: pytest.LogCaptureFixture, are_moved: bool
) -> None:
    """The feed goes on, says so at its end, and `politics` shows it. Its number and its error survive the feeder.

    It is found again in a source that leaves out what is done, too.
    """
    place: Options = {"store": old_store, "lease_ttl": 1.0}
    moved: list[int] = []

    def take(bad: int) -> list[int]:
        done = []
        with feed("numbers", lambda: sorted({*range(5)} - {*moved}), attempts=2, **place) as offered:
            numbers = items(offered)
            for number in numbers:
                with numbers:
                    assert number != bad, "no such customer"
                    done.append(number)
        moved.extend(done if are_moved else [])
        return done

    assert take(bad=3) == [0, 1, 2, 4]
    assert "done, but for 1 of 5 items, which are set aside: `politics feeds list numbers` shows why" in caplog.text
    assert "5 of 5 done, 1 of them set aside" in command("status", "numbers", "--store", old_store).out
    (found,) = json.loads(command("feeds", "list", "numbers", "--json", "--store", old_store).out)
    assert (found["item"], found["state"], found["attempts"]) == (3, "aside", 2)
    assert "AssertionError: no such customer" in found["error"]
    assert take(bad=-1) == []
    assert command("feeds", "retry", "numbers", "--store", old_store).status == 0
    assert take(bad=-1) == [3]
    assert command("feeds", "list", "numbers", "--store", old_store).out == "no item has failed\n"
    assert "the store does not know 'number'" in command("feeds", "list", "number", "--store", old_store).out
    assert command("feeds", "retry", "numbers", "--store", old_store).status == 1


def test_a_source_that_exits_ends_all_loops(place: Options) -> None:
    """With what it has said, when all items before are done."""

    def numbers() -> Iterator[int]:
        yield 1
        sys.exit("no such folder")

    complaint = r"ended the feed before item 1: sys.exit\(no such folder\)"
    with feed("numbers", numbers, **place) as offered, pytest.raises(CannotTravel, match=complaint):
        list(items(offered))


@pytest.mark.parametrize(
    ("connect", "complaint"),
    [(lambda: sqlite3.connect(":memory:"), "no such table: clicks"), (object, "write engine.raw_connection")],
)
def test_a_mistake_in_the_source_ends_all_loops(place: Options, connect: Callable[[], object], complaint: str) -> None:
    """It would not help to try again and again."""
    query = "SELECT id FROM clicks WHERE id > ? ORDER BY id LIMIT ?"
    with feed("clicks", rows(connect, query), **place), pytest.raises(CannotTravel, match=complaint):
        list(items("clicks", **place))


def test_a_source_that_fails_for_ever_ends_all_loops(place: Options, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a program that cron has started would never end."""
    monkeypatch.setattr(politics.sharing.feeds.sources, "PATIENCE", 0.01)

    def names() -> Iterator[str]:
        yield from ({"name": "Alice"}[key] for key in ("name", "nmae"))

    with feed("names", names, **place), pytest.raises(CannotTravel, match="fails before item 1: KeyError: 'nmae'"):
        list(items("names", **place))


def test_results_are_collected_where_they_are_fed(place: Options) -> None:
    """`reduce` gets each of them once; a result that it refuses makes its item come again."""
    results: list[int] = []

    def collect(square: int) -> None:
        if square == 9 and square not in refused:
            refused.append(square)
            raise ValueError(square)
        results.append(square)

    refused: list[int] = []
    with feed("numbers", range(20), reduce=collect, **place):
        numbers = items("numbers", **place)
        for number in numbers:
            numbers.done(number * number)
    assert sorted(results) == [number * number for number in range(20)]
    assert refused == [9]


def test_results_that_nobody_wants_are_mentioned(place: Options, caplog: pytest.LogCaptureFixture) -> None:
    """Otherwise they would be lost without a word."""
    with feed("unwanted", range(2), **place):
        numbers = items("unwanted", **place)
        for number in numbers:
            numbers.done(number + 1)
    assert [r.getMessage() for r in caplog.records if "give feed() a `reduce`" in r.getMessage()] != []


def test_a_signal_that_interrupts_reduce_ends_the_program(place: Options) -> None:
    """And the result is not lost: `reduce` gets it once more."""
    seen = list[int]()

    def reduce(result: int) -> None:
        seen.append(result)
        if len(seen) == 1:
            raise KeyboardInterrupt

    def work() -> None:
        with feed("numbers", range(5), reduce=reduce, **place) as offered:
            for number in (asked := items(offered)):
                asked.done(number)

    with pytest.raises(KeyboardInterrupt):
        work()
    assert seen[:2] == [0, 0]


def test_a_loop_goes_on_after_a_signal_that_interrupts_reduce(place: Options) -> None:
    """As in a notebook. Of the results that arrive together, the first ones are used already."""
    seen, signals = set[int](), [KeyboardInterrupt]

    def reduce(result: int) -> None:
        if len(seen) == 100 and signals:
            raise signals.pop()
        seen.add(result)

    with feed("numbers", range(1000), reduce=reduce, **place) as offered:
        for _ in range(2):
            with contextlib.suppress(KeyboardInterrupt):
                for number in (asked := items(offered)):
                    asked.done(number)
    assert seen == {*range(1000)}


def test_an_item_that_cannot_travel_ends_all_loops_and_loses_nothing(place: Options) -> None:
    """Everybody is told which it is; when the program has been corrected, the feed goes on there."""
    complaint = r"item 2 cannot travel: <object object .* is neither plain data nor a dataclass"
    with feed("things", ["a", "b", object(), "d"], **place) as things:
        found = items("things", **place)
        with pytest.raises(CannotTravel, match=f"things: {complaint}"):
            list(found)
        with pytest.raises(CannotTravel, match=complaint):
            things.wait()
    with contextlib.closing(open_register(place["store"])) as register:
        row = describe(partial(look, register), "things", "", 0.0)
    assert (row["feed"]["done"], re.match(complaint, row["trouble"]) is not None) == (2, True)
    with feed("things", ["a", "b", "c", "d"], **place):
        assert work("things", place) == [["c", "d"]]


def test_a_source_that_fails_is_tried_again(place: Options, caplog: pytest.LogCaptureFixture) -> None:
    """Another process may be able to read it; this one tries again after a pause, from where it was."""
    begun: list[int] = []

    def numbers() -> Iterator[int]:
        begun.append(1)
        yield from range(5)
        if len(begun) < 2:
            raise ConnectionError("the database has gone")
        yield from range(5, 8)

    with feed("numbers", numbers, **place):
        assert work("numbers", place) == [[*range(8)]]
    assert "the database has gone" in caplog.text


def test_a_feeder_whose_fences_are_used_up_is_elected_again(place: Options, monkeypatch: pytest.MonkeyPatch) -> None:
    """A generator goes on then, although it cannot begin again."""
    monkeypatch.setattr(politics.sharing.assignment_table, "FENCES", 200)
    with feed("numbers", iter(range(500)), **place):
        (given,) = work("numbers", place)
    assert sorted(given) == [*range(500)]  # what was assigned at that moment may be assigned again later


def test_a_slow_item_holds_up_no_other(place: Options) -> None:
    """What was given to a worker together with it goes to somebody else."""
    slow, others = threading.Event(), Counter[int]()

    def do(item: int) -> None:
        others[item] += 1
        if sum(others.values()) == 1000:
            slow.set()
        if item == 500:
            assert slow.wait(DEADLINE)

    with feed("numbers", range(1000), **place):
        work("numbers", place, 2, do)
    assert others == Counter(range(1000))


def test_mistakes_are_named_at_once(place: Options) -> None:
    """Where they are made, not in a thread."""
    with pytest.raises(TypeError, match=r"did you mean lines\('access.log'\)\?"):
        feed("clicks", "access.log", **place)
    with pytest.raises(BadPolicy, match="a lease's name"):
        items("clicks" * 20)
    with pytest.raises(BadStoreURL):
        iter(items("clicks", store="nonsense://")).__next__()
    with pytest.raises(TypeError, match="there is no option stroe"):
        items("clicks", stroe="memory://")  # type: ignore[call-arg]
    with pytest.raises(RuntimeError, match=r"call done\(\) inside the loop"):
        items("clicks", **place).done()
    with pytest.raises(RuntimeError, match=r"write `with feed\(…\) as offered:`"):
        next(iter(items(feed("clicks", [], **place))))
    with pytest.raises(BadPolicy, match=r"as reduce\(result\): missing"):
        feed("clicks", [], reduce=lambda one, other: one + other, **place)  # type: ignore[arg-type, misc]
    with feed("clicks", [], **place) as clicks, pytest.raises(RuntimeError, match=r"call feed\(\) again"):
        clicks.__enter__()


def test_a_file_is_fed_from_where_the_last_feeder_was(place: Options, tmp_path: Path) -> None:
    """The position in the file is in the lease's record."""
    path = tmp_path / "log"
    path.write_text("".join(f"{number}\n" for number in range(100)))
    with feed("log", lines(path, per_item=10), **place):
        first = list(itertools.islice(_done_one_by_one("log", place), 4))
    with feed("log", lines(path, per_item=10), **place):
        (rest,) = work("log", place)
    assert first + rest == [[str(n) for n in range(begin, begin + 10)] for begin in range(0, 100, 10)]


def _done_one_by_one(name: str, place: Options) -> Iterator[Any]:
    """Items that are done before they are yielded."""
    found = items(name, **place)
    for item in found:
        found.done()
        yield item


PROGRAM = """
import sys, time
from politics import feed, items
with feed("numbers", range(10**9), store=sys.argv[1]) as numbers:
    for number in items(numbers):
        time.sleep(0.001)
"""


def test_people_see_how_far_it_is_and_end_it_with_ctrl_c(old_store: str) -> None:
    """On the terminal of the process that feeds, and at once."""
    with terminal(sys.executable, "-c", PROGRAM, old_store) as shown:
        until(lambda: re.search(r"numbers: [1-9][\d,]* items done, [\d,]+/s, workers: 1", shown.text))
        shown.type("\x03")
        shown.see("KeyboardInterrupt")
        assert shown.popen.wait(SOON) != 0


def test_people_see_what_a_feed_in_a_new_store_waits_for(tmp_path: Path) -> None:
    """Otherwise it would seem to hang for ten seconds."""
    with terminal(sys.executable, "-c", PROGRAM, f"sqlite:///{tmp_path}/new.db") as shown:
        until(lambda: re.search(r"numbers: begins in \d+ s, since another process may still feed it", shown.text))


# With processes that are killed.


class Eaters:
    """Processes that feed and work, and the diary in which they write what they have done."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, store: str, count: int, pause: float) -> None:
        self.path, self.stack = folder / "diary", stack
        self.path.touch()
        self.options = json.dumps({"count": count, "pause": pause, "store": store, "ttl": 1.0})

    def start(self) -> Process:
        """Start one more."""
        command = (sys.executable, "-m", "tests.support.programs.feed_consumer", self.path, self.options)
        return self.stack.enter_context(running(*command, env={"PYTHONPATH": str(ROOT)}))

    def written(self, letter: str) -> list[tuple[int, int]]:
        """Each number that was written with that letter, and the process that wrote it."""
        lines = self.path.read_text().split("\n")[:-1]
        return [(int(number), int(pid)) for number, pid in (line[1:].split() for line in lines if line[0] == letter)]


def test_nothing_is_lost_when_processes_are_killed(tmp_path: Path, old_memcached: Memcached) -> None:
    """A worker, and twice the feeder, with SIGKILL: each item is done. Twice only what had not been reported.

    A worker reports within a tenth of a second and an item, and a result is recorded before the next one is taken.
    """
    count, kills = 600, 3
    with contextlib.ExitStack() as stack:
        eaters = Eaters(stack, tmp_path, old_memcached.url, count, pause=0.005)
        processes = {each.popen.pid: each for each in (eaters.start() for _ in range(3))}
        for killed in range(kills):
            until(lambda least=100 * (killed + 1): len(eaters.written("+")) > least)
            feeder = until(lambda: next((pid for _, pid in eaters.written("=")[:-2:-1] if pid in processes), 0))
            victim = feeder if killed else next(pid for pid in processes if pid != feeder)
            processes.pop(victim).kill()
            new = eaters.start()
            processes[new.popen.pid] = new
        assert [process.result()[0] for process in processes.values()] == [0, 0, 0]
    done, reduced = (Counter(number for number, _ in eaters.written(letter)) for letter in "+=")
    assert done.keys() == reduced.keys() == set(range(count))
    assert sum(done.values()) - count <= kills * 60
    assert sum(reduced.values()) - count <= kills * 60


FORKING = """
import multiprocessing, sys
from politics import feed, items

def work(offered, barrier):
    for number in items(offered):
        sys.stdout.write(f"{number}\\n")  # in one piece, beside what the other child writes
        if number < 2:
            barrier.wait(30)

forked = multiprocessing.get_context("fork")
barrier = forked.Barrier(2)
with feed("numbers", range(9), store=sys.argv[1], progress=False) as offered:
    children = [forked.Process(target=work, args=(offered, barrier)) for _ in range(2)]
    for child in children:
        child.start()
    for child in children:
        child.join()
"""


def test_processes_that_are_forked_in_the_block_work_too(old_store: str) -> None:
    """They reach the feeder, which is their parent, over the network."""
    assert sorted(run(sys.executable, "-c", FORKING, old_store, cwd=ROOT).split()) == [*"012345678"]
