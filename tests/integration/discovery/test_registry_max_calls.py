"""`max_calls` and `max_waiting`: which calls wait, in which order they start, and which never do."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from discovery import Registry
from discovery.errors import CallTimeout, NoSuchObject, RequestCanceled, ServiceOnLoan, ServiceOverloaded
from discovery.registry.client.probes import responds
from discovery.remote import AsyncProxy, address_of
from discovery.remote.client import Call
from election.stores.memory import MemoryRegister
from tests.support.forks import forked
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

    def serve(self, max_calls=1, max_waiting=None):
        url = self.provider.register("Model", self.model, shared=True, max_calls=max_calls, max_waiting=max_waiting)
        return self.client.lookup(url, timeout=DEADLINE)

    def add_provider(self, target, **options):
        """Start another provider of the service, and return its registry once the client knows it."""
        known = len(self.client.providers())
        provider = self.registry()
        provider.register("Model", target, shared=True, **options)
        until(lambda: len(self.client.providers()) > known)
        return provider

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


def test_timed_out_call_never_starts_although_a_forked_child_has_its_socket(shop):
    model = shop.serve()
    shop.start(model.hold, "first")
    call = Call(shop.client._client, address_of(model), "note", ["late"])
    until(shop.queued)
    reader, writer = os.pipe()
    wait_for_child = forked(lambda: bool(os.read(reader, 1)))
    try:
        call._within = 0.01
        with pytest.raises(CallTimeout):
            call.result()
        shop.model.finish.release()
        model.note("next")
    finally:
        os.write(writer, b"!")
        os.close(reader)
        os.close(writer)
    assert wait_for_child()
    assert shop.model.started == ["first", "next"]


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
    shop.add_provider(other)
    if how == "unregister":
        shop.provider.unregister("Model")
    else:
        shop.threads.submit(shop.provider.close, grace=DEADLINE if how == "drain" else None)
    assert [call.result(DEADLINE) for call in calls] == sorted(other.started) == list(range(10))
    assert shop.model.started == ["first"]


@pytest.mark.parametrize("max_waiting", [None, 1])
def test_borrower_shares_the_limit_but_is_never_rejected_and_no_waiter_runs_in_its_loan(shop, max_waiting):
    model = shop.serve(max_waiting=max_waiting)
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
    shop.model.finish.release()
    assert isinstance(late.exception(DEADLINE), NoSuchObject)
    until(lambda: not shop.client.providers()[0].on_loan)
    shop.start(model.hold, "second")
    last = shop.queue(model.note, "last")
    shop.model.finish.release()
    last.result(DEADLINE)
    assert shop.model.started == ["first", "second", "last"]


@pytest.mark.parametrize("value", [0, -1, 1.5, True, "2"])
def test_bad_limit_is_rejected(shop, value):
    with pytest.raises(ValueError, match="max_calls"):
        shop.serve(value)
    assert not shop.provider.providers()


@pytest.mark.parametrize("value", [-1, 1.5, False, "2"])
def test_bad_queue_length_is_rejected(shop, value):
    with pytest.raises(ValueError, match="max_waiting"):
        shop.serve(max_waiting=value)
    assert not shop.provider.providers()


def test_max_waiting_needs_max_calls(shop):
    with pytest.raises(TypeError, match="max_calls"):
        shop.serve(max_calls=None, max_waiting=0)


@pytest.mark.parametrize("option", ["max_calls", "max_waiting"])
def test_url_cannot_have_a_limit(shop, option):
    with pytest.raises(TypeError, match=f"{option} needs a target"):
        shop.provider.register("Api", url="http://localhost:8000", **{option: 1})


@pytest.mark.parametrize("max_waiting", [0, 2])
def test_call_beyond_the_queue_is_rejected_until_there_is_room(shop, caplog, max_waiting):
    model = shop.serve(max_waiting=max_waiting)
    calls = [shop.start(model.hold, "first")]
    calls += [shop.queue(model.note, number) for number in range(max_waiting)]
    with pytest.raises(ServiceOverloaded, match="Model") as caught:
        model.note("rejected")
    assert not caught.value.maybe_executed
    assert "overloaded" in caplog.text
    shop.model.finish.release()
    for call in calls:
        call.result(DEADLINE)
    model.note("last")
    assert shop.model.started == ["first", *range(max_waiting), "last"]


def test_sequential_caller_is_never_rejected(shop):
    model = shop.serve(max_waiting=0)
    assert [model.note(number) for number in range(100)] == list(range(100))


@pytest.mark.parametrize("route", ["generator", "asyncio", "reference"])
def test_every_kind_of_call_is_rejected_as_not_started(shop, route):
    model = shop.serve(max_waiting=0)
    shop.start(model.hold, "first")
    calls = {
        "generator": model.stream,
        "asyncio": lambda: asyncio.run(AsyncProxy(model).note("rejected")),
        "reference": lambda: shop.client._client.proxy(address_of(model)).note("rejected"),
    }
    with pytest.raises(ServiceOverloaded) as caught:
        calls[route]()
    assert not caught.value.maybe_executed
    assert shop.model.started == ["first"]


def test_rejected_call_moves_its_proxy_and_evicts_nobody(shop):
    model = shop.serve(max_waiting=0)
    running = shop.start(model.hold, "first")
    other = Model()
    shop.add_provider(other)
    model.note("moved")
    assert len(shop.client.providers()) == 2
    shop.model.finish.release()
    running.result(DEADLINE)
    model.note("stayed")
    assert other.started == ["moved", "stayed"]


def test_overload_is_reported_although_the_last_provider_to_be_tried_is_dead(shop):
    model = shop.serve(max_waiting=0)
    shop.start(model.hold, "first")
    shop.add_provider(Model())._server.close()
    with pytest.raises(ServiceOverloaded):
        model.note("rejected")


def test_rejected_call_probes_the_evicted_providers(shop, monkeypatch):
    model = shop.serve(max_waiting=0)
    shop.start(model.hold, "first")
    evicted = shop.add_provider(Model())._server
    shop.client._finder.lost(address_of(model)._replace(port=evicted.port))
    restored = threading.Event()
    monkeypatch.setattr(shop.client._transport, "restore", lambda names: restored.set())
    shop.threads.submit(model.note, "rejected")
    assert restored.wait(DEADLINE)


def test_method_whose_own_call_is_rejected_is_not_repeated(shop):
    started = []

    def call_full_service():
        started.append(True)
        full.note("rejected")

    url = shop.provider.register("Full", shop.model, max_calls=1, max_waiting=0)
    full = shop.client.lookup(url, timeout=DEADLINE)
    shop.start(full.hold, "first")
    for _ in range(2):
        shop.add_provider(call_full_service)
    with pytest.raises(ServiceOverloaded) as caught:
        shop.client.find("Model")()
    assert caught.value.maybe_executed
    assert len(started) == 1
