"""`SpaceState`, without locks, threads or a clock."""

from math import inf

import pytest

from discovery.errors import BadTemplate, RequestCanceled, RequestExpired
from discovery.tuples.state import Batch, EventListener, Item, SpaceState, TupleEvent, TupleEventKind, Waiter
from discovery.tuples.template import Template

State = SpaceState[Waiter, EventListener]


class RaisingMatcher:
    def matches(self, value: object) -> bool:
        raise RuntimeError("out of order")


@pytest.fixture
def state() -> State:
    return SpaceState()


def write(state: State, *fields: object, seconds: float = inf, renewer: object = None, now: float = 0) -> Item:
    item = Item(fields)
    state.write(item, seconds, renewer, now)
    return item


def submit(state: State, *pattern: object, takes: bool = False, seconds: float = inf, now: float = 0) -> Waiter:
    waiter = Waiter(Template(pattern), takes)
    state.submit(waiter, seconds, now)
    return waiter


def listen(state: State, *pattern: object, kind: TupleEventKind | None = None, seconds: float = inf) -> EventListener:
    listener = EventListener(kind, Template(pattern))
    state.listen(listener, seconds, 0)
    return listener


def test_immediate_result_is_not_listed_as_answered(state: State) -> None:
    write(state, "a", 1)
    read, none = submit(state, "a", None), submit(state, "b", None, seconds=0)
    assert (read.state, read.answer) == ("done", ("a", 1))
    assert none.state == "failed"
    assert isinstance(none.error, RequestExpired)
    assert state.answered == []


def test_write_serves_all_readers_then_the_first_taker(state: State) -> None:
    first, reader, second = submit(state, "a", takes=True), submit(state, "a"), submit(state, "a", takes=True)
    item = write(state, "a")
    assert state.answered == [reader, first]
    assert (first.entry, item.holder, second.state) == (item, first, "waiting")


def test_batch_puts_back_only_what_it_holds(state: State) -> None:
    """If `hold_all` was interrupted, another request may hold one of the batch's tuples."""
    first, second = write(state, "a", 1), write(state, "a", 2)
    batch = Batch()
    state.hold_all(batch, Template(("a", None)), None, 0)
    second.holder = None
    other = submit(state, "a", 2, takes=True)
    assert state.cancel_all(batch, 0)
    assert (first.holder, second.holder) == (None, other)
    assert not state.cancel_all(batch, 0)
    state.confirm_all(batch)
    assert len(state.items) == 2


def test_events_go_to_matching_listeners_in_order(state: State) -> None:
    everything, takes = listen(state, None), listen(state, "a", kind="take")
    write(state, "a")
    write(state, "b")
    state.cancel(submit(state, "a", takes=True), 0)
    state.confirm(submit(state, "a", takes=True))
    state.leave(takes)
    assert state.events == [
        (everything, TupleEvent("write", ("a",))),
        (everything, TupleEvent("write", ("b",))),
        (everything, TupleEvent("take", ("a",))),
        (takes, TupleEvent("take", ("a",))),
        (takes, TupleEvent("close", None)),
    ]


def test_next_due_is_the_earliest_deadline(state: State) -> None:
    assert state.next_due == inf
    write(state, "renewed", seconds=20, renewer="renewer")
    assert state.next_due == 19
    listen(state, None, seconds=9)
    assert state.next_due == 9
    submit(state, "b", seconds=7)
    assert state.next_due == 7
    write(state, "a", seconds=5)
    assert state.next_due == 5
    state.settle(20)
    assert state.next_due == -inf
    state.due_renewals.clear()
    assert state.next_due == inf


def test_equal_deadlines_fire_in_the_order_they_were_set(state: State) -> None:
    item = write(state, "a", seconds=3)
    listener = listen(state, "a", seconds=3)
    state.renew(item, 2, None, 1)
    state.settle(3)
    assert state.events == [(listener, TupleEvent("close", None))]


def test_settle_expires_everything_that_is_due(state: State) -> None:
    listener = listen(state, str, seconds=3)
    waiter, patient = submit(state, "b", seconds=2), submit(state, "b", seconds=4)
    write(state, "a", seconds=1)
    state.events.clear()
    state.settle(3)
    assert state.events == [(listener, TupleEvent("delete", ("a",))), (listener, TupleEvent("close", None))]
    assert state.answered == [waiter]
    assert isinstance(waiter.error, RequestExpired)
    assert patient.state == "waiting"
    assert len(state.items) == 0


def test_removed_items_leave_no_deadline(state: State) -> None:
    listener, waiter, item = listen(state, None, seconds=3), submit(state, "b", seconds=3), write(state, "a", seconds=3)
    state.cancel(waiter, 1)
    state.withdraw(item, 1)
    state.leave(listener)
    state.events.clear()
    state.answered.clear()
    state.settle(3)
    assert (state.events, state.answered, state.next_due) == ([], [], inf)


def test_renewal_is_due_shortly_before_expiry(state: State) -> None:
    """A renewal extends the previous expiry, or counts from now if it is late."""
    item = write(state, "a", seconds=20, renewer="renewer")
    state.settle(18.9)
    assert state.due_renewals == []
    state.settle(19)
    assert state.due_renewals == [item]
    state.renewed(item, "renewer", 20, "renewer", 19.5)
    assert item.expires == 40
    state.settle(39)
    assert state.find_all(Template((str,)), 41) == []
    waiter = submit(state, "a", now=41)
    state.renewed(item, "renewer", 20, None, 41)
    assert (item.expires, waiter.answer) == (61, ("a",))
    state.settle(61)
    assert not item.listed


def test_stale_renewal_is_ignored(state: State) -> None:
    item, withdrawn = (write(state, name, seconds=20, renewer="renewer") for name in "ab")
    state.settle(19)
    assert state.due_renewals == [item, withdrawn]
    state.renew(item, 100, None, 19)
    state.withdraw(withdrawn, 19)
    for asked in (item, withdrawn):
        state.renewed(asked, "renewer", 1, None, 19)
    assert (item.expires, withdrawn.listed) == (119, False)
    state.renew(item, 20, "another", 19)
    state.settle(38)
    state.renewed(item, "renewer", 1, None, 38)
    assert item.expires == 39


def test_raising_template_fails_its_waiter_and_closes_its_listener(state: State) -> None:
    waiter, listener = submit(state, RaisingMatcher(), takes=True), listen(state, RaisingMatcher())
    write(state, "a")
    assert state.answered == [waiter]
    assert isinstance(waiter.error, BadTemplate)
    assert state.events == [(listener, TupleEvent("close", None))]
    assert [(who, type(error)) for who, error in state.failed] == [(listener, BadTemplate)]


def test_close_ends_everything_and_rejects_new_operations(state: State) -> None:
    waiters, listener = [submit(state, "a"), submit(state, "a", takes=True)], listen(state, None)
    state.close()
    assert state.answered == waiters
    assert all(isinstance(waiter.error, RequestCanceled) for waiter in waiters)
    assert state.events == [(listener, TupleEvent("close", None))]
    assert not state.leave(listener)
    for call in (write, submit, listen):
        with pytest.raises(RequestCanceled, match="closed"):
            call(state, "a")
