"""The registry's view of known offers, and its watches."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from discovery.errors import RequestCanceled, RequestExpired, ServiceNotFound
from discovery.registry import view as view_module
from discovery.registry import watch as watch_module
from discovery.registry.offer import Offer, Service
from discovery.registry.url import ServiceQuery
from discovery.registry.view import MAX_REJECTIONS, ServiceView
from discovery.registry.watch import ServiceChange, Watch
from tests.security.budget import least

SOON = 10.0
ANY = (None, None, None, None)


def offer(name: str, on_loan: bool = False) -> Offer:
    return Offer(name, Service("app", name, f"http://{name}.example.com", ""), "", on_loan)


@pytest.fixture
def view() -> ServiceView:
    return ServiceView()


def test_filter_mismatch_accounts_for_every_provider(view: ServiceView) -> None:
    for number in range(7):
        view.put(replace(offer("phone", on_loan=number == 0), name=str(number), device=f"A{number}"))
    view.record_rejection("other", ("app", "phone"), "unsigned")
    error = str(view.not_found_error(ServiceQuery("app", "phone", (("device", "B1"),)), "B1", "the network"))
    assert all(text in error for text in ("device=A0", "2 more", "unsigned"))


def test_fencing_token_supersedes_only_the_offers_of_its_own_app(view: ServiceView) -> None:
    for name, app, fence in [("deposed", "shop", 8), ("shop", "shop", 9), ("bank", "bank", 2), ("plain", "lab", 0)]:
        service = Service(app, "Prices", f"http://{name}.example.com", "")
        view.put(replace(offer(name), service=service, fence=fence))
    assert {found.name for found in view.available((None, "Prices"))} == {"shop", "bank", "plain"}


def test_offers_are_filtered_once_for_any_number_of_changes(view: ServiceView, monkeypatch: pytest.MonkeyPatch) -> None:
    routable = Mock(wraps=view_module._routable)
    monkeypatch.setattr(view_module, "_routable", routable)
    for number in range(100):
        view.put(replace(offer("phone", on_loan=number < 10), name=str(number)))
    assert [len(view.available(("app", "phone"))) for _ in range(2)] == [90, 90]
    assert routable.call_count == 1
    for number in range(99):
        view.drop(str(number))
    assert [found.name for found in view.available(("app", "phone"))] == ["99"]
    assert routable.call_count == 2


def test_only_the_latest_rejections_are_remembered(view: ServiceView) -> None:
    for name in map(str, range(MAX_REJECTIONS + 1)):
        view.record_rejection(name, ("app", name), "unsigned")
    assert ["unsigned" in str(view.not_found_error(("app", name), name, "here")) for name in "01"] == [False, True]


def test_owner_update_applies_only_to_known_offers(view: ServiceView) -> None:
    first = offer("a")
    view.put(first)
    view.update_from_owner(first.changed(on_loan=True))
    assert [known.on_loan for known in view.offers()] == [True]
    view.drop("a")
    view.update_from_owner(first.changed(on_loan=False))
    assert view.offers() == []


def test_watch_reports_known_services_and_matching_changes(view: ServiceView) -> None:
    first, lent = offer("a"), offer("a").changed(on_loan=True)
    view.put(first)
    watch = view.watch(("app", "a", None, None))
    view.put(offer("b"))
    view.put(lent, verified=True)
    view.put(first)  # older than what is known
    view.put(lent.changed(on_loan=False))
    view.drop("a")
    assert [watch.get(0) for _ in range(4)] == [
        ServiceChange("added", first.service, False),
        ServiceChange("changed", first.service, True),
        ServiceChange("changed", first.service, False),
        ServiceChange("removed", first.service, False),
    ]
    with pytest.raises(RequestExpired):
        watch.get(0)


def test_closed_watch_delivers_queued_changes_and_then_raises(view: ServiceView) -> None:
    watch = view.watch(ANY)
    view.put(offer("a"))
    watch.close()
    watch.close()
    view.put(offer("b"))
    assert watch.get(0).service.service == "a"
    for name in ("c", "d"):
        with pytest.raises(RequestCanceled):
            watch.get(0)
        view.put(offer(name))
    with pytest.raises(RequestCanceled):
        watch.get(0)
    assert list(watch) == []


def test_closed_watch_is_removed_from_the_view(view: ServiceView) -> None:
    kept, closed = view.watch(ANY), [view.watch(ANY) for _ in range(3)]
    for watch in closed:
        watch.close()
    assert view._watches == [kept]
    view.put(offer("a"))
    assert kept.get(0).kind == "added"


def test_closing_the_view_ends_current_and_future_watches(view: ServiceView) -> None:
    early = view.watch(ANY)
    view.close()
    for watch in (early, view.watch(ANY)):
        with pytest.raises(RequestCanceled):
            watch.get(SOON)
    assert view._watches == []


def test_closing_a_watch_wakes_its_consumers(view: ServiceView) -> None:
    watch, ended = view.watch(ANY), threading.Semaphore(0)

    def wait() -> None:
        with pytest.raises(RequestCanceled):
            watch.get()
        ended.release()

    def iterate() -> None:
        assert list(watch) == []
        ended.release()

    threads = [threading.Thread(target=work) for work in (wait, iterate)]
    for thread in threads:
        thread.start()
    watch.close()
    assert all(ended.acquire(timeout=SOON) for _ in threads)
    for thread in threads:
        thread.join()


def test_slow_consumer_gets_the_number_of_dropped_changes(view: ServiceView, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_module, "MAX_QUEUED_CHANGES", 2)
    watch = view.watch(ANY)
    for name in "abcde":
        view.put(offer(name))
    assert watch.get(0) == ServiceChange("added", offer("d").service, False, missed=3)
    assert watch.get(0) == ServiceChange("added", offer("e").service, False)


def test_watch_repr_shows_its_template_and_state(view: ServiceView) -> None:
    watch = view.watch(("app", None, None, None))
    assert isinstance(watch, Watch)
    assert repr(watch) == "<Watch of ('app', None, None, None), open>"
    watch.close()
    assert repr(watch) == "<Watch of ('app', None, None, None), closed>"


def test_older_revision_does_not_override_a_verified_one(view: ServiceView) -> None:
    new = replace(offer("a"), on_loan=True, revision=3)
    view.put(replace(new, on_loan=False, revision=2))
    view.put(new, verified=True)
    view.put(replace(new, on_loan=False, revision=2))
    assert view.offers(ANY) == [new]
    with pytest.raises(RequestExpired):
        view.pick(("app", "a"), 0)


def test_latest_announcement_wins_over_a_higher_revision(view: ServiceView) -> None:
    real = replace(offer("a"), revision=5)
    forged = replace(real, on_loan=True, revision=10**11)
    for state in (real, forged, real):
        view.put(state)
        assert view.offers(ANY) == [state]


def test_forged_lender_cannot_pin_a_high_revision(view: ServiceView) -> None:
    real = replace(offer("a"), revision=5)
    view.put(replace(real, lender="remote://127.0.0.1:1/x", revision=10**11), verified=True)
    view.put(real)
    assert view.offers(ANY) == [real]


@pytest.mark.parametrize(
    ("received", "forged"),
    [
        ({}, False), ({"revision": 4}, False), ({"revision": 4, "on_loan": True}, False), ({"on_loan": True}, True),
        ({"revision": 6}, True), ({"lender": "remote://127.0.0.1:1/x", "revision": 4}, True),
        ({"service": offer("b").service, "revision": 4}, True),
    ],
)  # fmt: skip
def test_owner_distinguishes_forgeries_from_its_delayed_announcements(received: dict[str, Any], forged: bool) -> None:
    mine = replace(offer("a"), revision=5)
    assert replace(mine, **received).is_forgery_of(mine) == forged


class FailingPattern:
    """A pattern whose `matches` raises once `raises` is set."""

    raises = False

    def matches(self, value: object) -> bool:
        if self.raises:
            raise ValueError("moody")
        return True


def test_failing_template_closes_only_its_watch(view: ServiceView, caplog: pytest.LogCaptureFixture) -> None:
    moody = FailingPattern()
    bad, good = view.watch((moody, None, None, None)), view.watch(ANY)
    moody.raises = True
    view.put(offer("a"))
    view.put(offer("b"))
    assert [good.get(0).service.service for _ in range(2)] == ["a", "b"]
    with pytest.raises(RequestCanceled):
        bad.get(0)
    assert len([line for line in caplog.messages if "moody" in line]) == 1


class ReentrantPattern:
    """A pattern that calls back into the view."""

    def __init__(self, view: ServiceView) -> None:
        self.view = view

    def matches(self, value: object) -> bool:
        self.view.put(offer("found"))
        return self.view.pick((None, "found"), 0).service == "found" and bool(self.view.offers())


def test_template_can_call_back_into_the_view(view: ServiceView) -> None:
    watch = view.watch((ReentrantPattern(view), None, None, None))
    view.put(offer("a"))
    assert [watch.get(SOON).service.service for _ in range(2)] == ["a", "found"]


def test_concurrent_changes_are_delivered_in_order(view: ServiceView) -> None:
    watch = view.watch(ANY)

    def work(name: str) -> None:
        for _ in range(200):
            view.put(offer(name))
            view.drop(name)

    threads = [threading.Thread(target=work, args=(name,)) for name in "abcd"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    received = [watch.get(SOON) for _ in range(1600)]
    for name in "abcd":
        assert [change.kind for change in received if change.service.service == name] == ["added", "removed"] * 200


def test_first_pick_is_random() -> None:
    picked = set()
    for _ in range(100):
        view = ServiceView()
        for name in "ab":
            view.put(Offer(name, Service("app", "shared", f"http://{name}.example.com", ""), ""))
        picked.add(view.pick((None, "shared"), 0).url)
    assert picked == {"http://a.example.com", "http://b.example.com"}


def test_free_providers_are_picked_round_robin(view: ServiceView) -> None:
    for name in "abcd":
        view.put(Offer(name, Service("app", "shared", f"http://{name}.example.com", ""), "", on_loan=name == "c"))
    view.drop("d")
    assert (
        sorted(view.pick(("app", "shared"), 0).url for _ in range(10))
        == ["http://a.example.com"] * 5 + ["http://b.example.com"] * 5
    )


def test_lookups_and_suggestions_scale_to_ten_thousand_names(view: ServiceView) -> None:
    for number in range(10_000):
        view.put(offer(f"{number:x}-{hash(str(number)):x}"))
    view.put(offer("stock"))

    def find() -> None:
        for _ in range(1000):
            assert view.providers(("app", "stock")) == (offer("stock"),)
            assert view.pick((None, "stock"), 0).service == "stock"

    assert least(find) < 0.3  # a linear scan takes a second
    error = view.not_found_error((None, "stokc"), "stokc", "the network")
    assert least(lambda: view.not_found_error((None, "stokc"), "stokc", "the network")) < 0.3
    assert isinstance(error, ServiceNotFound)
    assert "mean stock?" in str(error)


def test_waiting_lookup_wakes_on_a_new_offer_a_return_or_close(view: ServiceView) -> None:
    lent = offer("a", on_loan=True)
    view.put(lent)
    steps = [("b", lambda: view.put(offer("b"))), ("a", lambda: view.put(lent.changed(on_loan=False)))]
    for name, change in steps:
        with ThreadPoolExecutor() as threads:
            waiting = threads.submit(view.pick, ("app", name), None)
            change()
            assert waiting.result(SOON).service == name
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(view.pick, ("app", "c"), None)
        view.close()
        with pytest.raises(RequestCanceled):
            waiting.result(SOON)


def test_server_is_known_while_it_has_any_offer(view: ServiceView) -> None:
    server = ("127.0.0.1", 7001)
    offers = [Offer(name, Service("app", name, f"remote://127.0.0.1:7001/{name * 22}", ""), "") for name in "ab"]
    for one in (*offers, offers[0].changed(on_loan=True)):
        view.put(one)
    view.drop("a")
    assert view.knows_server(server)
    view.drop("b")
    assert not view.knows_server(server)
