"""How long a registry listens before it believes that a name is free: a network that is only heard of, no time."""

import threading
from types import SimpleNamespace
from typing import cast

import pytest

from discovery.errors import ServiceTaken
from discovery.registry.offer import Offer, Service
from discovery.registry.publisher import CONTEST, LISTEN, MANY, Offering
from discovery.registry.transport import Transport
from discovery.registry.url import ServiceURL
from discovery.registry.view import ServiceView
from discovery.remote.server import Server
from tests.support.waiting import until


class Waits(threading.Event):
    """An event that is never set and never waited for; it keeps how long it should have been."""

    def __init__(self) -> None:
        super().__init__()
        self.seconds: list[float] = []

    def wait(self, timeout: float | None = None) -> bool:
        self.seconds.append(timeout or 0.0)
        return False


@pytest.mark.parametrize(("others", "seconds"), [(0, [LISTEN]), (MANY - 1, [LISTEN]), (MANY, [LISTEN, 0.9])])
def test_where_many_are_heard_a_name_is_listened_for_until_all_have_answered(
    others: int, seconds: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their answers come spread over most of a second."""
    monkeypatch.setattr("discovery.registry.publisher.uptime", lambda: 100.0)
    view, waits, where = ServiceView(), Waits(), ServiceURL("app", "Taken")
    view.put(Offer("service-ffffffffffffffff", Service(*where, "http://x", ""), ""))
    offering = Offering(
        view, Server("127.0.0.1"), cast(Transport, SimpleNamespace(heard=others, settle=list)), b"", waits
    )
    offering.begin()
    with pytest.raises(ServiceTaken):
        offering.add(where, None, "http://y", "", None, shared=False)
    assert waits.seconds == pytest.approx(seconds)


def test_many_names_cost_one_wait_while_nobody_else_uses_the_app() -> None:
    """The name of a later announcement wins against whoever begins now; with a rival, each is listened for again."""
    view, waits, published = ServiceView(), Waits(), list[str]()
    transport = SimpleNamespace(heard=0, settle=list, publish=lambda name, _: published.append(name), withdraw=print)
    offering = Offering(view, Server("127.0.0.1"), cast(Transport, transport), b"", waits)
    offering.begin()

    def contests(name: str) -> int:
        waits.seconds.clear()
        offering.add(ServiceURL("app", name), None, "http://y", "", None, shared=False)
        return waits.seconds.count(CONTEST)

    assert [contests(name) for name in "abc"] == [1, 0, 0]
    assert all(name < "service-0001" for name in published[1:])
    offering.remove("a")
    assert [contests(name) for name in "ad"] == [1, 0]  # others may not have heard of b
    view.put(Offer("service-ffffffffffffffff", Service("app", "other", "http://x", ""), ""))
    assert contests("e") == 1
    offering._server.close()


def test_a_service_can_be_borrowed_as_soon_as_somebody_hears_of_it() -> None:
    """Whoever waits for it asks at once, and the machine that offers it may be busy."""
    given = list[object]()

    def publish(*_: object) -> None:
        given.append(offering.loans.borrow("Printer", ttl=1.0, timeout=0.0))

    transport = SimpleNamespace(heard=0, settle=list, publish=publish)
    with Server("127.0.0.1") as server:
        offering = Offering(ServiceView(), server, cast(Transport, transport), b"", threading.Event())
        offering.add(ServiceURL("app", "Printer"), None, "http://x", "", None, shared=True)
    assert given


def test_a_rival_that_was_away_is_complained_of(caplog: pytest.LogCaptureFixture) -> None:
    """It was paused when the name was taken, and goes on. Those who share a name may be many."""
    view, closed = ServiceView(), threading.Event()
    transport = SimpleNamespace(heard=0, settle=list, publish=lambda *_: None, withdraw=print)
    with Server("127.0.0.1") as server:
        offering = Offering(view, server, cast(Transport, transport), b"", closed, heartbeat=0.01, listen=0.0)
        offering.begin()
        for name in ("Shared", "Stock"):
            offering.add(ServiceURL("app", name), None, "http://x", "", None, shared=name == "Shared")
        for number, name in enumerate(("Shared", "Stock")):
            view.put(Offer(f"service-fffffffffffffff{number}", Service("app", name, "http://y", ""), ""))
        until(lambda: caplog.messages)
        closed.set()
    told = "distributed://app/Stock is offered at http://y, too, and callers get both in turn: end one of the two"
    assert caplog.messages == [told]
