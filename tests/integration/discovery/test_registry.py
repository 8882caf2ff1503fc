"""Services registered in real processes, found and called from others: by multicast, through a ring and a store."""

import json
import os
import secrets
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from discovery import Beacon, Distributed, Registry, RingServer, distributable
from discovery.beacon import ANSWERED, PERIOD
from discovery.errors import (
    ConnectionLost,
    DiscoveryError,
    MulticastUnavailable,
    NoSuchMethod,
    NoSuchObject,
    RequestCanceled,
    RequestExpired,
    ServiceNotFound,
    ServiceTaken,
)
from discovery.registry import Service, distributed, finder, publisher, use_registry
from discovery.registry.publisher import CONTEST
from discovery.registry.url import ServiceURL
from discovery.remote import TLS
from election.clock import uptime
from tests.support.certificates import make_certificates
from tests.support.processes import Process, free_port, python
from tests.support.stores import KINDS, StoreServer
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]
PROVIDER = """
import json, os, sys, threading
from discovery import Registry
class User:
    def __init__(self, name="anon"):
        self.name = name
    def hello(self):
        return f"hello {self.name} by {os.getpid()}"
    def nap(self):
        print("napping", flush=True)
        threading.Event().wait()
    @classmethod
    def pid(cls):
        return os.getpid()
    @classmethod
    def die(cls):
        os._exit(1)
options = json.loads(sys.argv[4]) if sys.argv[4:] else {}
registry = Registry(sys.argv[1], interfaces=["127.0.0.1"], heartbeat=float(sys.argv[3]), **options)
print(registry.register(sys.argv[2], User, "Users", shared=True), flush=True)
registry.serve_forever()
"""
FORKING = """
import os, sys, time, warnings
from discovery import Registry
from discovery.registry import default_registry, use_registry
warnings.simplefilter("ignore", DeprecationWarning)  # Python 3.12 and later warn of a fork while threads run
registry = use_registry(Registry(sys.argv[1], interfaces=["127.0.0.1"]))
user = registry.lookup(f"distributed://{sys.argv[1]}/User", timeout=None)
print("found", before := user.pid(), flush=True)
if os.fork():
    os.wait()
else:
    while os.path.exists(f"/proc/{before}"):
        time.sleep(0.01)
    print("called", user.pid(), "offered", default_registry().register("Mine", print), flush=True)
"""
MakeRegistry = Callable[..., Registry]
BEAT = 0.5
"""The heartbeat of those whose silence a test waits for. Whoever is to stay known has the usual one."""


@pytest.fixture
def app() -> str:
    """An app of our own, since all tests of a machine share its loopback."""
    return f"app{secrets.token_hex(6)}"


@pytest.fixture(params=["multicast", "ring", "sqlite", "memcached", "redis"])
def way(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[dict[str, str]]:
    """The option that names each transport: the same calls have the same answers."""
    if request.param == "multicast":
        yield {}
    elif request.param == "ring":
        with RingServer(port=0, host="127.0.0.1", announce=False) as server:
            yield {"ring": f"127.0.0.1:{server.port}"}
    elif request.param == "sqlite":
        yield {"store": f"sqlite:///{tmp_path}/127.0.0.1"}
    else:
        yield {"store": request.getfixturevalue(request.param).url}


@pytest.fixture(scope="module")
def redis() -> Iterator[StoreServer]:
    """A Redis for all tests of this module."""
    start = KINDS["redis"].server
    assert start
    with start() as server:
        yield server


@pytest.fixture
def make(way: dict[str, str]) -> Iterator[MakeRegistry]:
    """Registries that are closed at the end."""
    with ExitStack() as stack:

        def made(app: str = "", **options: Any) -> Registry:
            return stack.enter_context(Registry(app, interfaces=LOOPBACK, **way, **options))

        yield made


@pytest.fixture
def provider(way: dict[str, str]) -> Callable[..., AbstractContextManager[Process]]:
    """A process that offers a class under that app and name."""

    def start(app: str, name: str, heartbeat: float = PERIOD, **options: Any) -> AbstractContextManager[Process]:
        return python(PROVIDER, app, name, str(heartbeat), json.dumps(way | options))

    return start


class Greeter:
    def greet(self) -> str:
        return "hi"

    def fail(self) -> None:
        raise NoSuchObject("the method's own")


def test_a_class_is_found_and_used_from_another_process(make: MakeRegistry, provider: Any, app: str) -> None:
    """Its class methods, and instances that live there, whichever way they are made; with SIGTERM it is gone."""
    with provider(app, "User") as process:
        url = process.line("distributed://")
        registry = make()
        user = registry.lookup(url, timeout=DEADLINE)
        assert user.pid() == process.popen.pid
        assert user("bob").hello() == user.new("bob").hello() == f"hello bob by {process.popen.pid}"
        with pytest.raises(NoSuchMethod, match="_private"):
            registry._client.call(user._address, "_private")
        service = registry.services((app, None, None, None))[0]
        assert service == Service(app, "User", str(user._address), "Users")
        process.popen.send_signal(signal.SIGTERM)
        until(lambda: registry.services((app, None, None, None)) == [])
        assert process.popen.wait(DEADLINE) == 0


def test_times_need_no_name(make: MakeRegistry, app: str) -> None:
    """They did not have one before there were interfaces. A warning asks for it; what is neither is refused."""
    registry = make(app)
    url = registry.register("Greeter", Greeter())
    with pytest.warns(DeprecationWarning, match="name the timeout: timeout=0") as told:
        assert registry.lookup(url, 0) == registry.find("Greeter", 0.0)
    assert [each.filename for each in told] == [__file__] * 2
    with pytest.warns(DeprecationWarning, match="ttl=5.0|timeout=None") as told, registry.borrow(url, 5.0, None):
        assert [each.filename for each in told] == [__file__] * 2
    with pytest.raises(TypeError, match=r"name it: timeout='5'"):
        registry.find("Greeter", "5")  # type: ignore[call-overload]


def test_objects_and_any_url_can_be_registered(make: MakeRegistry, app: str) -> None:
    """An object is called, a url is returned as it is, and both can be unregistered."""
    owner, other = make(app), make()
    greet = owner.register("Greeter", Greeter())
    billing = owner.register("Billing", url="https://10.0.0.9:8443", description="Money")
    greeter = other.lookup(greet, timeout=DEADLINE)
    assert greeter.greet() == "hi"
    assert other.lookup(billing, timeout=DEADLINE) == "https://10.0.0.9:8443"
    owner.unregister("Greeter")
    with pytest.raises(NoSuchObject):
        greeter.greet()
    until(lambda: [service.service for service in other.services((app, None, None, None))] == ["Billing"])
    with pytest.raises(ServiceNotFound, match="Greeter"):
        owner.unregister("Greeter")


def test_a_name_is_unique_unless_it_is_shared(make: MakeRegistry, app: str) -> None:
    """A second process with the same app and service is refused, and may join only if both share the name."""
    one, two = make(app), make(app)
    url = one.register("Greeter", Greeter())
    with pytest.raises(ServiceTaken, match=url):
        one.register("Greeter", Greeter())
    until(lambda: two.services((app, None, None, None)))
    with pytest.raises(ServiceTaken, match=url):
        two.register("Greeter", Greeter())
    for latecomer in (two, make(app)):
        with pytest.raises(ServiceTaken, match=url):
            latecomer.register("Greeter", Greeter(), shared=True)
    one.unregister("Greeter")
    until(lambda: not two.services((app, None, None, None)))
    one.register("Greeter", Greeter(), shared=True)
    assert two.register("Greeter", Greeter(), shared=True) == url
    third = make()
    until(lambda: len(third.services((app, None, None, None))) == 2)
    assert len({third.lookup(url)._address for _ in range(4)}) == 2


def test_a_service_that_has_crashed_may_start_again_at_once(make: MakeRegistry, provider: Any, app: str) -> None:
    """Its old announcement is still believed, but nobody answers there, or somebody else: it may have the same port."""
    port = free_port()
    with provider(app, "Greeter", port=port) as process:
        url, registry = process.line("distributed://"), make(app)
        registry.lookup(url, timeout=DEADLINE)
        with pytest.raises(ServiceTaken):
            registry.register("Greeter", Greeter())
        process.popen.kill()
        process.popen.wait()
        again = make(app, port=port)
        again.register("Other", Greeter())
        assert again.register("Greeter", Greeter()) == url
        assert again.lookup(url).greet() == "hi"


def test_of_two_who_register_at_the_same_moment_one_wins(make: MakeRegistry, app: str) -> None:
    """Whoever loses is told."""
    lost: list[Exception] = []

    def register(registry: Registry) -> None:
        try:
            registry.register("Greeter", Greeter())
        except ServiceTaken as exc:
            lost.append(exc)

    def wait(rival: Registry, seconds: float, where: ServiceURL) -> None:
        if seconds == CONTEST:  # on a busy machine, it may be over before they hear of each other
            until(lambda: lost or len(rival._view.providers(where)) == 2)

    rivals = make(app), make(app)
    for rival in rivals:
        rival._offering._wait = partial(wait, rival)  # type: ignore[method-assign]
    threads = [threading.Thread(target=register, args=(rival,)) for rival in rivals]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(lost) == 1


def in_a_thread(call: Callable[[], object]) -> tuple[threading.Thread, list[object]]:
    """Begin a call; what it returns or raises is in the list once the thread has ended."""
    outcome: list[object] = []

    def run() -> None:
        try:
            outcome.append(call())
        except Exception as exc:  # noqa: BLE001 - for the test to look at
            outcome.append(exc)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread, outcome


def test_a_registration_holds_up_no_other(make: MakeRegistry, app: str) -> None:
    """While one name is listened for, all else goes on, the name is taken, and `close` ends the wait with an error."""
    registry = make(app)
    registry._offering.listen = 3600.0
    listening, ended = in_a_thread(lambda: registry.register("Slow", Greeter()))
    until(lambda: "Slow" in registry._offering._claimed)

    def others() -> list[str]:
        url = registry.register("Quick", Greeter(), shared=True)
        said = [registry.lookup(url).greet()]
        with registry.borrow(url) as greeter:
            said.append(greeter.greet())
        registry.unregister("Quick")
        return said

    thread, said = in_a_thread(others)
    thread.join(DEADLINE)
    assert said == [["hi", "hi"]]
    with pytest.raises(ServiceTaken, match="Slow"):
        registry.register("Slow", Greeter(), shared=True)
    assert not ended
    closing, _ = in_a_thread(registry.close)
    for each in (closing, listening):
        each.join(DEADLINE)
    assert [type(error) for error in ended] == [DiscoveryError]
    assert "closed while" in str(ended[0])


def test_of_two_threads_that_register_one_name_one_wins(make: MakeRegistry, app: str) -> None:
    """The other is told so at once, and afterwards the name is offered once."""
    registry, barrier = make(app), threading.Barrier(2)

    def register() -> str:
        barrier.wait(DEADLINE)
        return registry.register("Greeter", Greeter())

    calls = [in_a_thread(register) for _ in range(2)]
    for thread, _ in calls:
        thread.join(DEADLINE)
    outcomes = [outcome for _, (outcome,) in calls]
    assert sorted(type(outcome).__name__ for outcome in outcomes) == ["ServiceTaken", "str"]
    assert len(registry.services((app, None, None, None))) == 1


def test_a_service_that_is_unregistered_while_it_is_registered_is_not_there(make: MakeRegistry, app: str) -> None:
    """`register` says so, since its caller would believe that it is offered."""
    registry = make(app)
    registry._offering._refuse_if_taken = lambda where, mine: mine and registry.unregister(where.service)  # type: ignore[method-assign]
    with pytest.raises(ServiceNotFound, match="was unregistered while"):
        registry.register("Greeter", Greeter())
    assert registry.services((app, None, None, None)) == []


def test_what_was_unregistered_can_be_registered_again(make: MakeRegistry, app: str) -> None:
    """At once, though the last that was announced of it is still on its way to us."""
    registry = make(app)
    registry.register("Greeter", Greeter())
    (offer,) = registry._offering.offers.values()
    registry.unregister("Greeter")
    registry._heard(offer.name, offer.properties(b"", 0.0))
    assert registry.services((app, None, None, None)) == []
    registry.register("Greeter", Greeter())


def test_a_registry_that_hears_nobody_says_what_to_do(monkeypatch: pytest.MonkeyPatch) -> None:
    """Most often multicast does not reach the provider's machine."""
    monkeypatch.setattr(Beacon, "heard", 0)  # other tests may have services on this machine
    told = "where nobody is heard: name the store if it has the services, or ask `politics doctor`"
    with Registry(interfaces=LOOPBACK) as registry, pytest.raises(ServiceNotFound, match=told):
        registry.find("Greeter", timeout=0)


def test_what_is_not_found_is_explained(make: MakeRegistry, app: str) -> None:
    """What was searched, where, and what has a similar name."""
    owner = make(app)
    owner.register("Greeter", Greeter())
    with pytest.raises(ServiceNotFound, match=f"(?s)127.0.0.1.*did you mean .*distributed://{app}/Greeter"):
        owner.lookup(f"distributed://{app}/Greter", timeout=0)
    with pytest.raises(ServiceNotFound, match="did you mean Greeter"):
        owner.find("Greetre", timeout=0)


def test_a_lookup_waits_for_what_comes(make: MakeRegistry, app: str) -> None:
    """And has it as soon as it is there."""
    waiting, owner = make(), make(app)
    found: list[str] = []
    thread = threading.Thread(
        target=lambda: found.append(waiting.lookup(f"distributed://{app}/Greeter", timeout=DEADLINE).greet())
    )
    thread.start()
    owner.register("Greeter", Greeter(), shared=True)
    thread.join(DEADLINE)
    assert found == ["hi"]


def test_a_watch_tells_what_comes_changes_and_goes(make: MakeRegistry, app: str) -> None:
    """Added, changed when it goes on loan and comes back, removed; then the end."""
    owner, other = make(app), make()
    watch = other.watch((app, None, None, None))
    owner.register("Greeter", Greeter())
    kinds = [watch.get(DEADLINE).kind]
    with owner.borrow(f"distributed://{app}/Greeter"):
        kinds.append(watch.get(DEADLINE).kind)
    kinds.append(watch.get(DEADLINE).kind)
    owner.unregister("Greeter")
    kinds.append(watch.get(DEADLINE).kind)
    assert kinds == ["added", "changed", "changed", "removed"]
    with pytest.raises(RequestExpired):
        watch.get(0.01)
    other.close()
    with pytest.raises(RequestCanceled):
        watch.get(DEADLINE)
    assert list(watch) == []


def test_a_service_may_expire(make: MakeRegistry, app: str) -> None:
    """After so many seconds it is gone by itself. That is no error, also if `register` has not returned yet."""
    owner = make(app)
    owner.register("Greeter", Greeter(), expires=0.2)
    until(lambda: owner.services((app, None, None, None)) == [])
    owner._offering._expire = lambda mine, _: owner._offering._remove(mine)  # type: ignore[assignment, method-assign]
    owner.register("Greeter", Greeter(), expires=0.2)


def test_a_killed_provider_is_forgotten_and_another_takes_its_calls(
    make: MakeRegistry, provider: Any, app: str
) -> None:
    """A call that was certainly not sent goes to the next provider; the dead one is never looked up again."""
    with provider(app, "User", BEAT) as one, provider(app, "User") as two:
        url = one.line("distributed://")
        two.line("distributed://")
        registry, other = make(), make()
        until(lambda: len(other.services((app, None, None, None))) == 2)
        users: dict[int, Any] = {}
        while users.keys() != {one.popen.pid, two.popen.pid}:  # in turn, but the first is silent when it is held up
            user = registry.lookup(url, timeout=DEADLINE)
            users[user.pid()] = user
        one.kill()
        assert {user.pid() for user in users.values()} == {two.popen.pid}
        assert {registry.lookup(url).pid() for _ in range(4)} == {two.popen.pid}
        until(lambda: len(other.services((app, None, None, None))) == 1)


def test_a_call_waits_for_a_provider_that_is_restarted(
    make: MakeRegistry, provider: Any, app: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There may be no other one, and each deployment restarts it."""
    monkeypatch.setattr(finder, "RESTART", DEADLINE)
    with provider(app, "User") as one:
        user = make().lookup(one.line("distributed://"), timeout=DEADLINE)
        assert user.pid() == one.popen.pid
    with provider(app, "User") as two:
        assert user.pid() == two.popen.pid


def test_a_forked_child_goes_on_with_a_provider_that_comes_after_the_fork(app: str) -> None:
    """Celery and gunicorn import a program, which makes and uses its registry there, and then fork."""
    with python(FORKING, app) as forked, python(PROVIDER, app, "User", str(PERIOD), "{}") as one:
        forked.line(f"found {one.popen.pid}")
        with python(PROVIDER, app, "User", str(PERIOD), "{}") as two:
            two.line("distributed://")
            one.kill()
            forked.line(f"called {two.popen.pid} offered distributed://{app}/Mine")


def test_a_loan_stays_with_the_process_that_borrowed(app: str) -> None:
    """A child that is forked in the block, and leaves it, does not end the loan."""
    with Registry(app, interfaces=LOOPBACK) as registry:
        loan = registry.borrow(registry.register("Greeter", Greeter(), shared=True))
        with loan as greeter:
            child = os.fork()
            if not child:
                try:
                    loan.__exit__(None)
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
            assert greeter.greet() == "hi"


def test_a_forked_child_that_may_not_read_the_certificate_has_no_registry(app: str, tmp_path: Path) -> None:
    """A program may have given up being root. The child says so, and does not read what its parent has heard."""
    make_certificates(tmp_path)
    tls = TLS(tmp_path / "server.pem", tmp_path / "server.key", tmp_path / "ca.pem")
    with Registry(app, interfaces=LOOPBACK, tls=tls) as registry:
        (tmp_path / "server.key").unlink()
        child = os.fork()
        if not child:
            try:
                registry.services()
            except DiscoveryError:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0) == (child, 0)


def test_a_call_that_may_have_been_executed_is_not_repeated(make: MakeRegistry, provider: Any, app: str) -> None:
    """It says so, even where there is another provider."""
    with provider(app, "User") as one, provider(app, "User") as two:
        url = one.line("distributed://")
        two.line("distributed://")
        registry = make()
        until(lambda: len(registry.services((app, None, None, None))) == 2)
        user = registry.lookup(url)
        with pytest.raises(ConnectionLost, match="die may have been executed") as caught:
            user.die()
        assert caught.value.maybe_executed
        assert user.pid() in (one.popen.pid, two.popen.pid)


def test_a_provider_that_answers_with_an_error_is_not_given_up(make: MakeRegistry, app: str) -> None:
    """Not even when the error is one that a missing object would give."""
    owner = make(app)
    url = owner.register("Greeter", Greeter())
    greeter = owner.lookup(url)
    with pytest.raises(NoSuchObject, match="own"):
        greeter.fail()
    assert owner.lookup(url, timeout=0).greet() == "hi"


def test_the_short_form(make: MakeRegistry, app: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A class registers itself by decoration, before or after the registry is there, and is found as an attribute."""
    monkeypatch.setattr(distributed, "_registry", None)
    name = f"Early{app}"
    early = distributable(type(name, (Greeter,), {"__doc__": "Says hi.\n\nAnd more."}))
    registry = use_registry(make(app))
    late = distributable(type(f"Late{app}", (Greeter,), {}))
    assert getattr(Distributed, early.__name__)().greet() == "hi"
    assert getattr(Distributed, late.__name__).new().greet() == "hi"
    assert registry.services((app, name, None, None))[0].description == "Says hi."


def test_strangers_are_ignored_and_counted(app: str) -> None:
    """With a secret only those who have it are heard; without it the malformed harm nobody."""
    with (
        Registry(app, interfaces=LOOPBACK, secret="ours") as one,
        Registry(app, interfaces=LOOPBACK, secret=b"ours") as two,
        Registry(app, interfaces=LOOPBACK, secret="theirs") as stranger,
        Registry(app, interfaces=LOOPBACK) as innocent,
        Beacon(LOOPBACK) as beacon,
    ):
        for number in range(100):
            beacon.announce("service", {"app": app, "name": f"bad{number}", "url": "remote://127.0.0.1:1/x", "n": "x"})
        beacon.announce("service", {"app": app, "name": "Liar", "url": "remote://127.0.0.1:1/x", "n": "0"})
        url = one.register("Greeter", Greeter())
        stranger.register("Stranger", Greeter())
        assert two.lookup(url, timeout=DEADLINE).greet() == "hi"
        until(lambda: two.refused >= 102)
        until(lambda: len(innocent.services((app, None, None, None))) == 3)
        assert [service.service for service in two.services((app, None, None, None))] == ["Greeter"]
        with pytest.raises(ConnectionLost, match="Cannot connect"):
            innocent.lookup(f"distributed://{app}/Liar").greet()


def test_where_there_is_no_multicast_the_error_says_what_to_do() -> None:
    """It names the ring, and nothing is asked of the network before the first use."""
    registry = Registry("app", interfaces=["203.0.113.1"])
    with pytest.raises(MulticastUnavailable, match=r"203\.0\.113\.1 \(it has .*127\.0\.0\.1.*Registry\(ring="):
        registry.find("Anything")
    registry.close()


def test_a_ring_that_comes_back_knows_everything_again(app: str) -> None:
    """What was registered is written again, and found by those who were there and by those who come."""
    server = RingServer(port=free_port(), host="127.0.0.1", announce=False).start()
    ring = f"127.0.0.1:{server.port}"
    with Registry(app, interfaces=LOOPBACK, ring=ring) as owner, Registry(interfaces=LOOPBACK, ring=ring) as other:
        url = owner.register("Greeter", Greeter())
        assert other.lookup(url, timeout=DEADLINE).greet() == "hi"
        server.close()
        assert other.lookup(url).greet() == "hi"
        with (
            RingServer(port=server.port, host="127.0.0.1", announce=False),
            Registry(interfaces=LOOPBACK, ring=ring) as late,
        ):
            assert late.lookup(url, timeout=DEADLINE).greet() == "hi"
            assert other.lookup(url).greet() == "hi"


def test_where_many_announce_a_name_is_free_only_when_all_have_answered(
    app: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They need not be services: answers come as late where a few hundred workers announce themselves."""
    monkeypatch.setattr(publisher, "MANY", 1)
    with Beacon(LOOPBACK) as worker, Registry(app, interfaces=LOOPBACK) as registry:
        worker.announce("worker", {})
        until(lambda: registry._transport.heard)
        registry.register("User", object())
        assert uptime() - registry._offering._since >= ANSWERED
