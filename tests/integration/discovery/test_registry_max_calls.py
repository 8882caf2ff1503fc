"""`register(max_calls=...)`: which calls wait, in which order they start, and which never do."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from discovery import Registry
from discovery.errors import NoSuchObject, RequestCanceled, ServiceOnLoan
from discovery.registry.probes import responds
from discovery.remote import address_of
from discovery.remote.client import Call
from election.stores.memory import MemoryRegister
from tests.support.waiting import DEADLINE, until


class Model:
    """Records each call's start. A call of `hold` then needs a permit from `finish` to return."""

    def __init__(self):
        self.started = []
        self.finish = threading.Semaphore(0)

    def note(self, label):
        self.started.append(label)
        return label

    def hold(self, label):
        self.note(label)
        assert self.finish.acquire(timeout=DEADLINE)
        return label

    async def hold_async(self, label):
        return await asyncio.to_thread(self.hold, label)

    def fail(self):
        raise KeyError

    def stream(self):
        yield self.hold("stream")


class Shop:
    """A provider of one `Model`, and its client."""

    def __init__(self, stack):
        self.stack = stack
        self.store = MemoryRegister()
        self.threads = stack.enter_context(ThreadPoolExecutor(16))
        self.provider = self.registry()
        self.client = self.registry()
        self.model = Model()
        stack.callback(self.model.finish.release, 100)

    def registry(self):
        registry = self.stack.enter_context(Registry("shop", store=self.store, interfaces=["127.0.0.1"]))
        registry._client._pool._connect_timeout = DEADLINE  # the host may stall
        return registry

    def serve(self, max_calls=1):
        url = self.provider.register("Model", self.model, shared=True, max_calls=max_calls)
        return self.client.lookup(url, timeout=DEADLINE)

    def queued(self):
        return self.provider._server._queued_calls()

    def start(self, method, label):
        """Make a call, and wait until it runs."""
        call = self.threads.submit(method, label)
        until(lambda: label in self.model.started)
        return call

    def queue(self, method, label):
        """Make a call, and wait until it has joined the queue."""
        before = self.queued()
        call = self.threads.submit(method, label)
        until(lambda: self.queued() > before)
        return call


@pytest.fixture
def shop():
    with ExitStack() as stack:
        yield Shop(stack)


@pytest.mark.parametrize("name", ["hold", "hold_async"])
def test_each_finished_call_admits_the_oldest_waiter(shop, name):
    method = getattr(shop.serve(max_calls=2), name)
    calls = [shop.start(method, number) for number in range(2)]
    calls += [shop.queue(method, number) for number in range(2, 6)]
    for number in range(2, 6):
        assert shop.model.started == list(range(number))
        shop.model.finish.release()
        until(lambda number=number: number in shop.model.started)
    shop.model.finish.release(2)
    assert [call.result(DEADLINE) for call in calls] == list(range(6))


def test_call_whose_caller_has_gone_leaves_the_queue_and_never_starts(shop):
    model = shop.serve()
    shop.start(model.hold, "first")
    abandoned = Call(shop.client._client, address_of(model), "note", ["abandoned"])
    until(shop.queued)
    last = shop.queue(model.note, "last")
    abandoned.cancel()
    with pytest.raises(RequestCanceled):
        abandoned.result()
    until(lambda: shop.queued() == 1)
    assert shop.model.started == ["first"]
    shop.model.finish.release()
    last.result(DEADLINE)
    assert shop.model.started == ["first", "last"]


def test_failed_call_and_running_generator_hold_no_place(shop):
    model = shop.serve()
    with pytest.raises(KeyError):
        model.fail()
    shop.start(lambda _: list(model.stream()), "stream")
    assert model.note("next") == "next"


def test_probes_and_other_services_do_not_wait(shop):
    model = shop.serve()
    running = shop.start(model.hold, "first")
    url = shop.provider.register("Other", Model(), max_calls=1)
    assert responds(shop.client._client, address_of(model), DEADLINE, needs_object=True)
    assert shop.client.lookup(url, timeout=DEADLINE).note(1) == 1
    assert not running.done()


def test_calls_to_instances_do_not_count(shop):
    url = shop.provider.register("Event", threading.Event, max_calls=1)
    event = shop.client.lookup(url, timeout=DEADLINE).new()  # the object itself, because this process serves it
    remote = shop.client._client.proxy(shop.provider._server.lend(event))
    until(lambda: not shop.provider._server.calls_in_flight)
    waiting = shop.threads.submit(remote.wait, DEADLINE)
    until(lambda: shop.provider._server.calls_in_flight)
    remote.set()
    assert waiting.result(DEADLINE)


@pytest.mark.parametrize(
    "how",
    ["unregister", "drain", pytest.param("close", marks=pytest.mark.real_time(reason="close waits for one second"))],
)
def test_withdrawal_sends_waiting_calls_to_another_provider(shop, how):
    model = shop.serve()
    shop.start(model.hold, "first")
    calls = [shop.queue(model.note, number) for number in range(10)]
    other = Model()
    shop.registry().register("Model", other, shared=True)
    until(lambda: len(shop.client.providers()) == 2)
    if how == "unregister":
        shop.provider.unregister("Model")
    else:
        shop.threads.submit(shop.provider.close, grace=DEADLINE if how == "drain" else None)
    assert [call.result(DEADLINE) for call in calls] == sorted(other.started) == list(range(10))
    assert shop.model.started == ["first"]


def test_borrower_shares_the_limit_and_no_waiter_runs_in_its_loan(shop):
    model = shop.serve()
    shop.start(model.hold, "first")
    outsider = shop.queue(model.note, "outsider")
    with shop.client.borrow("Model", ttl=DEADLINE, timeout=DEADLINE) as borrowed:
        own = shop.queue(borrowed.note, "borrower")
        shop.model.finish.release()
        own.result(DEADLINE)
        assert isinstance(outsider.exception(DEADLINE), ServiceOnLoan)
    assert shop.model.started == ["first", "borrower"]


def test_limit_outlasts_a_loan_but_the_loans_waiting_calls_do_not(shop):
    model = shop.serve()
    with shop.client.borrow("Model", ttl=DEADLINE, timeout=DEADLINE) as borrowed:
        shop.start(borrowed.hold, "first")
        late = shop.queue(borrowed.note, "late")
    last = shop.queue(model.note, "last")
    shop.model.finish.release()
    last.result(DEADLINE)
    assert isinstance(late.exception(DEADLINE), NoSuchObject)
    assert shop.model.started == ["first", "last"]


@pytest.mark.parametrize("value", [0, -1, 1.5, True, "2"])
def test_bad_limit_is_rejected(shop, value):
    with pytest.raises(ValueError, match="max_calls"):
        shop.serve(value)
    assert not shop.provider.providers()


def test_url_cannot_have_a_limit(shop):
    with pytest.raises(TypeError, match="max_calls"):
        shop.provider.register("Api", url="http://localhost:8000", max_calls=1)
