"""Remote calls between threads and processes, by value and by reference."""

import asyncio
import dataclasses
import gc
import os
import pickle
import signal
import socket
import sys
import threading
import time
import uuid
import weakref
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from discovery.errors import (
    BadAddress,
    CallTimeout,
    CannotTravel,
    ConnectionLost,
    NoSuchMethod,
    NoSuchObject,
    RemoteError,
    RequestCanceled,
)
from discovery.remote import (
    Address,
    Client,
    Pending,
    Proxy,
    Server,
    Stream,
    Unknown,
    address_of,
    by_reference,
    connect,
    readable,
    serve,
)
from discovery.remote.client import Call
from tests.support.processes import free_port, python
from tests.support.waiting import DEADLINE, SOON, until


@by_reference
@readable("name", "is_admin")
class User:
    def __init__(self, name: str) -> None:
        self.name, self.password = name, "secret"

    @property
    def is_admin(self) -> bool:
        return self.name == "ann"

    def rename(self, name: str) -> None:
        self.name = name

    def get(self) -> str:
        return self.name

    @classmethod
    def count(cls) -> int:
        return 5

    @staticmethod
    def planet() -> str:
        return "Earth"


@dataclasses.dataclass
class Letter:
    text: str


class Odd(Exception):
    pass


class Hello:
    secret = "attribute"

    def __init__(self) -> None:
        self.user = User("bob")
        self.callback = print
        self.released = threading.Event()

    def echo(self, /, *args: Any, **kwargs: Any) -> Any:
        return args, kwargs

    def find(self) -> User:
        return self.user

    def same(self, user: object) -> bool:
        return user is self.user

    def letter(self) -> Letter:
        return Letter("dear")

    def call(self, function: Any, value: Any) -> Any:
        return function(value)

    def twice(self, value: Any) -> Any:
        return value, value

    def fail(self) -> None:
        raise Odd("on purpose")

    def raise_connection_lost(self) -> None:
        raise ConnectionLost("to a third party", maybe_executed=False)

    def block(self) -> None:
        self.released.wait(DEADLINE)

    def exit(self) -> None:
        sys.exit("on purpose")

    def count(self, number: int) -> Iterator[int]:
        try:
            yield from range(number)
            raise Odd("on purpose")
        finally:
            self.released.set()

    async def loop(self) -> int:
        return id(asyncio.get_running_loop())

    async def slowly(self) -> AsyncIterator[int]:
        yield await self.loop()
        yield await self.loop()

    async def endless(self) -> AsyncIterator[int]:
        try:
            yield 1
            await asyncio.Event().wait()
        finally:
            self.released.set()

    def unsendable(self) -> object:
        return object()

    @property
    def prop(self) -> str:
        raise AssertionError("a property ran")

    def _private(self) -> None:
        raise AssertionError("a private method ran")


@pytest.fixture
def server() -> Iterator[Server]:
    with Server("127.0.0.1", max_message=1_000_000) as server:
        yield server


@pytest.fixture
def client() -> Iterator[Client]:
    with Client() as client:
        yield client


@pytest.fixture
def hello(server: Server) -> Proxy:
    return connect(server.serve(Hello()))


def test_positional_and_keyword_arguments_round_trip(hello: Proxy) -> None:
    assert hello.echo(1, (b"\0", [None]), key={(1, 2): {3}}) == ((1, (b"\0", [None])), {"key": {(1, 2): {3}}})


@pytest.mark.parametrize("name", ["_private", "__init__", "__class__", "prop", "secret", "callback", "nothing", "user"])
def test_only_public_methods_are_callable(client: Client, hello: Proxy, name: str) -> None:
    with pytest.raises(NoSuchMethod, match=f"Hello has no public method '{name}'"):
        client.call(address_of(hello), name)


def test_proxy_rejects_attribute_writes_and_private_names(hello: Proxy) -> None:
    with pytest.raises(AttributeError, match="setter"):
        hello.secret = 1
    with pytest.raises(AttributeError, match="_private"):
        hello._private()


def test_readable_attribute_is_read_with_a_call(client: Client, server: Server) -> None:
    """Forgetting the parentheses must never be silently true or silently unequal."""
    user = client.proxy(server.serve(User("bob")))
    assert (user.name(), user.is_admin()) == ("bob", False)
    assert [bool(attribute) for attribute in (user.name, user.is_admin, user.rename)] == [True, False, True]
    user.rename("ann")
    assert user.is_admin
    for other in ("ann", ["ann"], uuid.UUID(int=1)):
        with pytest.raises(TypeError, match=r"compare .* Write name\(\)"):
            user.name == other  # noqa: B015
    with pytest.raises(AttributeError, match=r"Write name\(\)\.upper"):
        user.name.upper()
    for read in (user.password, lambda: bool(user.password)):
        with pytest.raises(NoSuchMethod, match=r"no public method 'password'.*@readable"):
            read()
    with pytest.raises(NoSuchMethod):
        client.proxy(server.serve(User)).name()
    with pytest.raises(ValueError, match="'_name'"):
        readable("name", "_name")


def test_remote_method_can_be_compared_hashed_and_served(client: Client, server: Server) -> None:
    user = client.proxy(server.serve(User("bob")))
    assert user.rename == user.rename
    assert len({user.rename, user.rename, user.get}) == 2
    assert user.get != None  # noqa: E711
    assert (user.get.__name__, hasattr(user.get, "x")) == ("get", False)
    assert client.proxy(server.serve(user.get))() == "bob"


def test_exceptions_reach_the_caller(hello: Proxy) -> None:
    with pytest.raises(TypeError, match="missing") as caught:
        hello.call()
    with pytest.raises(RemoteError, match="Odd: on purpose") as other:
        hello.fail()
    assert other.value.type_name.endswith("Odd")
    assert 'raise Odd("on purpose")' in other.value.remote_traceback
    assert "handler.py" not in other.value.remote_traceback
    assert not hasattr(caught.value, "remote_traceback")


def test_sys_exit_in_a_method_keeps_the_server_and_connection_alive(hello: Proxy) -> None:
    with pytest.raises(RemoteError, match="SystemExit: on purpose"):
        hello.exit()
    assert hello.echo() == ((), {})


def test_generator_runs_lazily_and_is_closed_when_the_client_stops(server: Server) -> None:
    target = Hello()
    numbers = connect(server.serve(target)).count(2)
    assert (next(numbers), next(numbers), target.released.is_set()) == (0, 1, False)
    with pytest.raises(RemoteError, match="Odd"):
        next(numbers)
    target.released.clear()
    for _ in connect(server.serve(target)).count(5):
        break
    assert target.released.wait(DEADLINE)


def test_async_generator_is_cancelled_when_the_client_closes_the_stream(server: Server) -> None:
    target = Hello()
    numbers = connect(server.serve(target)).endless()
    assert next(numbers) == 1
    with pytest.raises(TimeoutError):
        numbers.next_batch(0.01)
    numbers.close()
    assert target.released.wait(DEADLINE)


def test_async_methods_share_an_event_loop(server: Server) -> None:
    hello = connect(server.serve(Hello()))
    assert {hello.loop(), *hello.slowly()} == {hello.loop()}

    async def main() -> None:
        served = connect(server.serve(Hello()))
        assert await asyncio.to_thread(served.loop) == id(asyncio.get_running_loop())

    asyncio.run(main())
    assert hello.loop() == hello.loop()


def test_unserializable_or_oversized_value_raises_and_keeps_the_connection(hello: Proxy) -> None:
    with pytest.raises(CannotTravel, match="object"):
        hello.unsendable()
    with pytest.raises(CannotTravel, match="bytes"):
        hello.twice("x" * 600_000)
    with pytest.raises(CannotTravel, match="print"):
        hello.echo(print)
    assert hello.echo() == ((), {})


def test_changes_through_a_reference_apply_on_the_server(hello: Proxy) -> None:
    hello.find().rename("ann")
    assert hello.find().get() == "ann"
    assert hello.find() == hello.find()


def test_returned_reference_resolves_to_the_original_object(server: Server) -> None:
    """The client needs its own process, because within one process every reference is local."""
    code = """
from discovery.remote import connect
import sys
hello = connect(sys.argv[1])
print(hello.same(hello.find()), type(hello.find()).__name__, type(hello.letter()).__name__, repr(hello.letter()))
"""
    with python(code, server.serve(Hello())) as caller:
        code_, output = caller.result()
    assert (code_, output) == (0, f"True Proxy Unknown <Unknown {__name__}.Letter text='dear'>")


def test_unregistered_dataclass_arrives_as_unknown(hello: Proxy) -> None:
    assert hello.letter() == Unknown(f"{__name__}.Letter", {"text": "dear"})


def test_server_can_call_back_into_the_client(server: Server) -> None:
    code = """
import sys
from discovery.remote import connect, serve
class Doubler:
    def double(self, n): return 2 * n
def double(n): return 2 * n
doubler = Doubler()
serve(double), serve(doubler.double)
hello = connect(sys.argv[1])
print(hello.call(double, 21), hello.call(doubler.double, 22))
"""
    with python(code, server.serve(Hello())) as caller:
        assert caller.result() == (0, "42 44")


@pytest.mark.parametrize("host", ["192.0.2.7:7650", "http://web1", "a b"])
def test_advertise_must_be_a_bare_host(host: str) -> None:
    with pytest.raises(BadAddress, match="port="):
        Server(advertise=host)
    assert Server(advertise="2001:db8::7").advertise == "2001:db8::7"


def test_servers_share_the_published_port_range(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_ADVERTISE", "192.0.2.7:7650-7799")
    with Server() as one, Server() as other:
        assert one.port != other.port
        assert {one.port, other.port} <= {*range(7650, 7800)}
        assert one.serve(print, "print") == f"remote://192.0.2.7:{one.port}/print"
        monkeypatch.setenv("POLITICS_ADVERTISE", f":{one.port}")
        with pytest.raises(OSError, match=r"POLITICS_ADVERTISE.*in use"):
            Server().start()
        assert Server(port=1).port == 1
    for wrong in ("192.0.2.7", "192.0.2.7:0", "192.0.2.7:9-8", "http://192.0.2.7:7650"):
        monkeypatch.setenv("POLITICS_ADVERTISE", wrong)
        with pytest.raises(BadAddress, match="HOST:PORT-PORT"):
            Server()


def test_served_class_exposes_its_constructor_and_class_methods(server: Server) -> None:
    users = connect(server.serve(User))
    assert users("eve").get() == "eve"
    assert (users.count(), users.planet()) == (5, "Earth")
    with pytest.raises(NoSuchMethod, match=r"'get'.*instance method"):
        users.get()


def test_remotely_constructed_instance_is_passed_by_reference(server: Server) -> None:
    assert connect(server.serve(Hello))().echo(1) == ((1,), {})


def test_lent_object_expires_when_idle(client: Client) -> None:
    now = [0.0]
    with Server("127.0.0.1", keep=10, clock=lambda: now[0]) as server:
        hello = connect(server.serve(Hello(), "hello"))
        code = "import sys; from discovery.remote import connect; print(repr(connect(sys.argv[1]).find())[7:-1])"
        with python(code, str(address_of(hello))) as caller:
            address = caller.line("remote://")
        user = client.proxy(address)
        now[0] = 9.0
        assert user.get() == "bob"
        now[0] = 18.0
        assert user.get() == "bob"
        now[0] = 28.0
        with pytest.raises(NoSuchObject, match="expired"):
            user.get()
        assert hello.echo() == ((), {})


def test_served_names_are_validated_and_can_be_withdrawn(server: Server) -> None:
    target = Hello()
    proxy = connect(server.serve(target, "name"))
    with pytest.raises(ValueError, match="'name'"):
        server.serve(Hello(), "name")
    with pytest.raises(BadAddress, match="no spaces"):
        server.serve(Hello(), "two words")
    server.unserve(target)
    with pytest.raises(NoSuchObject, match="'name'"):
        proxy.echo()


def test_only_default_client_proxies_can_be_pickled() -> None:
    proxy = connect(serve(Hello()))
    assert proxy.echo(1, self=2) == ((1,), {"self": 2})
    assert pickle.loads(pickle.dumps([proxy, proxy.echo])) == [proxy, proxy.echo]
    with Client() as client, pytest.raises(TypeError, match=r"str\(address_of\(proxy\)\)"):
        pickle.dumps(client.proxy(address_of(proxy)))


@pytest.mark.parametrize("text", ["", "hello", "remote://h/x", "PYRO:x@h:1"])
def test_connect_rejects_a_malformed_address(text: str) -> None:
    with pytest.raises(BadAddress, match=repr(text)):
        connect(text)


@pytest.mark.parametrize("host", ["127.0.0.1", "no..name", "n" * 70])
def test_unreachable_server_raises_connection_lost(host: str) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))  # reserved, but not listening
        port = taken.getsockname()[1]
        with pytest.raises(ConnectionLost, match=str(port)) as caught:
            connect(f"remote://{host}:{port}/x").call()
    assert not caught.value.maybe_executed


SERVER = """
import threading
from discovery.remote import Server
class Blocker:
    def block(self):
        print("blocking", flush=True)
        threading.Event().wait()
    def ping(self): return "pong"
server = Server("127.0.0.1", PORT)
print(server.serve(Blocker(), "blocker"), flush=True)
threading.Event().wait()
"""


def test_failed_connect_leaves_no_reference_cycle() -> None:
    """A cycle would keep the caller's sockets open until the next garbage collection."""

    def call() -> weakref.ref[User]:
        mine = User("ann")
        with pytest.raises(ConnectionLost), Client() as client:
            client.call(Address("id", "127.0.0.1", free_port()), "rename")
        return weakref.ref(mine)

    gc.disable()
    try:
        assert call()() is None
    finally:
        gc.enable()


def test_killed_server_fails_the_call_immediately() -> None:
    with python(SERVER.replace("PORT", "0")) as process:
        proxy = connect(process.line("remote://"))
        errors: list[ConnectionLost] = []

        def call() -> None:
            try:
                proxy.block()
            except ConnectionLost as exc:
                errors.append(exc)

        thread = threading.Thread(target=call)
        thread.start()
        process.line("blocking")
        process.kill()
        start = time.monotonic()
        thread.join(DEADLINE)
        assert time.monotonic() - start < SOON
        assert [error.maybe_executed for error in errors] == [True]


def test_client_reconnects_to_a_restarted_server() -> None:
    code = SERVER.replace("PORT", str(free_port()))
    with python(code) as process:
        proxy = connect(process.line("remote://"))
        assert proxy.ping() == "pong"
    with python(code) as process:
        process.line("remote://")
        assert proxy.ping() == "pong"


def test_call_to_a_hung_server_times_out(server: Server) -> None:
    target = Hello()
    address = Address.parse(server.serve(target))
    with Client(timeout=0.2) as client:
        client.call(address, "echo", within=DEADLINE)  # connect first, so the timeout covers only the response
        with pytest.raises(CallTimeout, match=r"in 0\.2 s") as caught:
            client.call(address, "block")
    target.released.set()
    assert caught.value.maybe_executed


def test_closing_a_client_mid_call_does_not_pool_the_connection(server: Server) -> None:
    started, answer = threading.Event(), threading.Event()

    def slow() -> bool:
        started.set()
        return answer.wait(DEADLINE)

    with Client() as client:
        proxy = client.proxy(server.serve(slow))
        thread = threading.Thread(target=proxy)
        thread.start()
        assert started.wait(DEADLINE)
        client.close()
        answer.set()
        thread.join(DEADLINE)
        assert not any(client._pool._idle.values())
        assert proxy()
        assert any(client._pool._idle.values())


def test_connection_lost_raised_by_the_method_counts_as_executed(hello: Proxy) -> None:
    with pytest.raises(ConnectionLost, match="third party") as caught:
        hello.raise_connection_lost()
    assert caught.value.maybe_executed


def test_method_can_close_its_own_server() -> None:
    server = Server("127.0.0.1")
    stop = connect(server.serve(server.close))
    assert stop() is None
    with pytest.raises((ConnectionLost, NoSuchObject)):
        stop()


def test_close_fails_waiting_clients_and_frees_the_port() -> None:
    server = Server("127.0.0.1", free_port()).start()
    target = Hello()
    proxy = connect(server.serve(target))
    failed: list[bool] = []

    def call() -> None:
        with pytest.raises(ConnectionLost):
            proxy.block()
        failed.append(True)

    thread = threading.Thread(target=call)
    thread.start()
    until(lambda: server._connections)
    start = time.monotonic()
    server.close()
    thread.join(DEADLINE)
    assert failed
    assert time.monotonic() - start < SOON
    target.released.set()
    Server("127.0.0.1", server.port).start().close()
    with pytest.raises(RuntimeError, match="closed"):
        server.serve(target)


class HeldResult(Pending):
    """A pending result that the test releases, and that records the server's callbacks."""

    def __init__(self) -> None:
        self.answer = threading.Event()
        self.waiting = threading.Event()
        self.finished = threading.Event()
        self.outcomes: list[str] = []

    def take(self) -> "HeldResult":
        return self

    def wait(self) -> str:
        self.waiting.set()
        assert self.answer.wait(DEADLINE)
        if self.outcomes:
            raise RuntimeError("cancelled")
        return "the answer"

    def cancel(self) -> None:
        self.outcomes.append("cancelled")
        self.answer.set()

    def confirm(self) -> None:
        self.outcomes.append("confirmed")
        self.finished.set()

    def put_back(self) -> None:
        self.outcomes.append("put back")
        self.finished.set()


def test_held_result_is_confirmed_before_the_call_returns(server: Server) -> None:
    held = HeldResult()
    proxy = connect(server.serve(held))
    held.answer.set()
    assert proxy.take() == "the answer"
    assert held.outcomes == ["confirmed"]


def test_cancel_puts_back_a_held_result(client: Client, server: Server) -> None:
    held = HeldResult()
    held.answer.set()
    call = Call(client, Address.parse(server.serve(held)), "take")
    assert (call.result(), call.held) == ("the answer", True)
    call.cancel()
    assert held.finished.wait(DEADLINE)
    assert held.outcomes == ["put back"]


def test_cancel_after_completion_does_nothing(client: Client, server: Server) -> None:
    """The connection is back in the pool, where another call may be using it."""
    held = HeldResult()
    held.answer.set()
    done = Call(client, Address.parse(server.serve(Hello())), "echo")
    done.result()
    confirmed = Call(client, Address.parse(server.serve(held)), "take")
    confirmed.result()
    confirmed.confirm()
    for call in (done, confirmed):
        call.cancel()
        assert not call.held
        assert not call._connection.readable
    assert held.outcomes == ["confirmed"]


def test_cancel_from_another_thread_reaches_the_server(client: Client, server: Server) -> None:
    held = HeldResult()
    call = Call(client, Address.parse(server.serve(held)), "take")
    assert held.waiting.wait(DEADLINE)
    threading.Timer(0.01, call.cancel).start()
    with pytest.raises(RequestCanceled):
        call.result()
    assert held.finished.wait(DEADLINE)
    assert held.outcomes == ["cancelled", "put back"]


def test_killed_client_cancels_its_pending_call(server: Server) -> None:
    held = HeldResult()
    code = "import sys; from discovery.remote import connect; connect(sys.argv[1]).take()"
    with python(code, server.serve(held)) as caller:
        assert held.waiting.wait(DEADLINE)
        os.kill(caller.popen.pid, signal.SIGKILL)
        assert held.finished.wait(DEADLINE)
    assert held.outcomes == ["cancelled", "put back"]


class Numbers(Stream):
    def __init__(self, *batches: Any) -> None:
        self.batches = list(batches)
        self.cancelled = threading.Event()

    def numbers(self) -> "Numbers":
        return self

    def next_batch(self) -> list[Any] | None:
        if not self.batches:
            self.cancelled.wait(DEADLINE)
            return None
        batch = self.batches.pop(0)
        if isinstance(batch, Exception):
            raise batch
        return batch  # type: ignore[no-any-return]

    def cancel(self) -> None:
        self.cancelled.set()


def test_stream_supports_batches_timeouts_and_close(client: Client, server: Server) -> None:
    numbers = Numbers([1, 2], [3])
    address = Address.parse(server.serve(numbers))
    stream = client.stream(address, "numbers")
    assert (stream.next_batch(), stream.next_batch()) == ([1, 2], [3])
    for _ in range(2):
        with pytest.raises(TimeoutError):
            stream.next_batch(timeout=0.01)
    stream.close()
    assert numbers.cancelled.wait(DEADLINE)
    assert stream.next_batch() is None


def test_stream_end_and_errors_reach_the_reader(client: Client, server: Server) -> None:
    ending, failing = Numbers([1], None), Numbers([2], LookupError("no more"))
    assert list(client.stream(Address.parse(server.serve(ending)), "numbers")) == [1]
    with pytest.raises(LookupError, match="no more"):
        list(client.stream(Address.parse(server.serve(failing)), "numbers"))
    with pytest.raises(NoSuchMethod):
        client.stream(Address.parse(server.serve(Numbers())), "nothing")


@pytest.mark.parametrize("wait", ["next_batch", "idle"])
def test_broken_stream_may_have_been_executed(server: Server, wait: str) -> None:
    numbers = connect(server.serve(Hello())).count(5)
    assert next(numbers) == 0
    server.close()
    with pytest.raises(ConnectionLost) as caught:
        getattr(numbers, wait)(DEADLINE)
    numbers.drop()
    assert caught.value.maybe_executed


def test_generator_that_loses_its_own_connection_may_have_been_executed(server: Server) -> None:
    def relay() -> Iterator[int]:
        yield 1
        raise ConnectionLost("to a third party", maybe_executed=False)

    with pytest.raises(ConnectionLost, match="third party") as caught:
        list(connect(server.serve(relay))())
    assert caught.value.maybe_executed


def test_forked_child_shares_neither_port_nor_connections(server: Server, hello: Proxy) -> None:
    assert hello.echo(1) == ((1,), {})
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            assert hello.echo(2) == ((2,), {})
            os.write(writing, b"closed" if server._listener._listener.fileno() == -1 else b"open")
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as answer:
        assert answer.read() == b"closed"
    os.waitpid(child, 0)
    assert hello.echo(3) == ((3,), {})


def test_two_hundred_concurrent_clients(server: Server) -> None:
    client = Client(connect_timeout=DEADLINE)
    hello = client.proxy(server.serve(Hello()))
    start = threading.Barrier(200)
    wrong: list[int] = []

    def call(number: int) -> None:
        start.wait(DEADLINE)
        if hello.echo(number) != ((number,), {}):
            wrong.append(number)

    threads = [threading.Thread(target=call, args=(number,)) for number in range(200)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(DEADLINE)
    client.close()
    assert not wrong


def test_server_accepts_only_the_configured_interfaces() -> None:
    """Linux routes 127.0.0.2 locally, although no interface has that address."""
    with Server(interfaces=["127.0.0.1", "203.0.113.0/24"]) as server, Client() as client:
        address = Address.parse(server.serve(Hello()))
        assert address.host == "127.0.0.1"
        assert client.proxy(address).echo(1) == ((1,), {})
        with pytest.raises(ConnectionLost, match="closed the connection"):
            client.proxy(address._replace(host="127.0.0.2")).echo(1)


def test_missing_interface_error_lists_the_available_ones() -> None:
    with pytest.raises(OSError, match=r"eth99.*203\.0\.113\.0/24.*lo \(127\.0\.0\.1\)"):
        Server(interfaces=["eth99", "203.0.113.0/24"]).start()


def test_host_name_that_resolves_to_loopback_logs_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    """Debian maps the host name to 127.0.1.1 in /etc/hosts. Here "127.1" stands in for such a name."""
    with Server("127.1"):
        assert "127.1 resolves to 127.0.0.1" in caplog.text
