"""When a loop over a feed counts an item as done, and how it ends."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from election import BadPolicy, StoreUnavailable
from election.stores.memory import MemoryRegister
from politics import FeedIncomplete, feed, items
from politics.sharing.feeds import items as items_module
from tests.support.feeds import drained
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.slow


@pytest.fixture
def store():
    return MemoryRegister()


def map_in_a_pool(work):
    with ThreadPoolExecutor(1) as pool:
        pool.map(str, work)


def skip_before_the_block(work):
    for number in work:
        if number == 0:
            continue
        with work:
            pass


def advance_inside_the_block(work):
    loop = iter(work)
    next(loop)
    with work:
        next(loop)


def swallow_ctrl_c(work):
    for _ in work:
        with contextlib.suppress(KeyboardInterrupt), work:
            raise KeyboardInterrupt


@pytest.mark.parametrize("use", [list, map_in_a_pool, skip_before_the_block, advance_inside_the_block, swallow_ctrl_c])
def test_requesting_the_next_item_too_early_raises_and_loses_nothing(use, store):
    with feed("numbers", range(3), store=store) as batch:
        with pytest.raises(RuntimeError, match="with work:"):
            use(items(batch))
        assert sorted(drained(items(batch))) == [0, 1, 2]


def test_item_is_not_done_if_the_body_raises_after_its_block(store):
    def loop(work):
        for _ in work:
            with work:
                pass
            raise OSError

    with feed("numbers", [7], attempts=1, store=store) as batch:
        with pytest.raises(OSError):  # noqa: PT011
            loop(items(batch))
        assert drained(items(batch)) == [7]


def test_threads_that_share_one_object_each_finish_their_own_item(store):
    both_have_an_item = threading.Barrier(2)
    results = []

    def loop():
        for number in work:
            with work:
                both_have_an_item.wait(DEADLINE)
                work.done(number)

    with feed("numbers", range(2), reduce=results.append, store=store) as batch, ThreadPoolExecutor(2) as pool:
        work = items(batch)
        for future in [pool.submit(loop), pool.submit(loop)]:
            future.result()
    assert sorted(results) == [0, 1]


def test_another_thread_may_finish_the_item_while_the_loop_waits(store):
    results = []
    with feed("numbers", range(3), reduce=results.append, store=store) as batch, ThreadPoolExecutor(1) as pool:
        work = items(batch)
        for number in work:
            pool.submit(work.done, number).result()
    assert results == [0, 1, 2]


def fail_odd_numbers(work):
    for number in work:
        with work:
            assert number % 2 == 0


def test_dead_letters_end_every_loop_and_wait_with_an_error_also_in_a_later_run(store):
    for _ in range(2):
        with feed("Bob's numbers", range(4), attempts=1, store=store) as batch:
            with pytest.raises(FeedIncomplete, match="2 dead letters") as raised:
                fail_odd_numbers(items(batch))
            with pytest.raises(FeedIncomplete):
                drained(items("Bob's numbers", store=store))
            with pytest.raises(FeedIncomplete):
                batch.wait()
    assert """retry 'Bob'"'"'s numbers'""" in str(raised.value)


@pytest.mark.parametrize("is_local", [True, False], ids=["in the feeder's process", "remote"])
def test_loop_that_cannot_read_the_record_learns_of_dead_letters_from_the_feeder(is_local, store, monkeypatch):
    def unreachable(*_):
        raise StoreUnavailable("cut off")

    def cut_off_loop(work):
        for _ in work:
            with work:
                monkeypatch.setattr(items_module.ItemWorker, "_on_record", lambda *_: None)
                monkeypatch.setattr(items_module, "look", unreachable)
                raise OSError

    with feed("numbers", [1], attempts=1, store=store) as batch, pytest.raises(FeedIncomplete, match="1 dead letter"):
        cut_off_loop(items(batch) if is_local else items("numbers", store=store))


def finish(store, source):
    with feed("orders", source, store=store) as batch:
        return drained(items(batch))


@pytest.mark.parametrize("first", ["abc", ""])
@pytest.mark.parametrize("source", [[*"wxyz"], lambda: [*"wxyz"]], ids=["list", "function"])
def test_new_batch_under_the_name_of_a_finished_feed_is_refused(store, first, source):
    assert finish(store, [*first]) == [*first]
    with pytest.raises(BadPolicy, match="own name"):
        finish(store, source)
    with feed("orders", source, store=store) as batch, pytest.raises(BadPolicy, match="own name"):
        batch.wait()


@pytest.mark.parametrize(
    "source",
    [[*"abc"], [*"b"], [], [*"ABC"], [*"abcd"], lambda: [*Path("deleted").iterdir()], itertools.count],
    ids=["same", "shrunk", "drained", "looks different", "grown", "input deleted", "endless"],
)
def test_late_process_of_a_finished_feed_ends_without_an_error(store, source):
    finish(store, [*"abc"])
    assert finish(store, source) == []
