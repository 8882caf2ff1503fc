"""One object or URL that is registered under two names has one borrower at a time."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery import Registry
from discovery.errors import LoanLost, ServiceOnLoan, ServiceTaken
from election.stores.memory import MemoryRegister
from tests.support.waiting import DEADLINE, SOON, until

CONSOLE = "telnet://192.0.2.9:7001"


class Board:
    def ping(self):
        return "pong"

    def reset(self):
        return self

    def log(self):
        while True:
            yield "line"


@pytest.fixture
def lab(monkeypatch):
    monkeypatch.setattr("discovery.registry.lending.queue.RESERVATION_SECONDS", SOON)
    with Registry("lab", store=MemoryRegister()) as registry:
        yield registry


def on_loan(lab):
    return [provider.on_loan for provider in lab.providers()]


@pytest.mark.parametrize("thing", [{"target": Board(), "device": "B1"}, {"target": Board()}, {"url": CONSOLE}])
def test_loan_under_one_name_holds_the_other(lab, thing):
    lab.register("Board", **thing)
    with lab.borrow("Board", timeout=DEADLINE, holder="first"):
        lab.register("WifiBoard", **thing)
        assert [provider.holder for provider in lab.providers(loans=True)] == ["first", "first"]
        with pytest.raises(ServiceOnLoan), lab.borrow("WifiBoard"):
            pass
    until(lambda: on_loan(lab) == [False, False])
    with lab.borrow("WifiBoard", timeout=DEADLINE), pytest.raises(ServiceOnLoan):
        lab.find("Board", timeout=0)


def test_kept_proxies_and_generators_of_the_other_name_are_held_too(lab):
    board = Board()
    lab.register("Board", board)
    lab.register("WifiBoard", board)
    proxy = lab.find("Board")
    with lab.borrow("Board", timeout=DEADLINE, holder="first") as first:
        log = first.reset().log()
    with lab.borrow("WifiBoard", timeout=DEADLINE, holder="second"):
        with pytest.raises(ServiceOnLoan, match="second"):
            proxy.ping()
        with pytest.raises(LoanLost):
            next(log)
    assert proxy.ping() == "pong"


def test_waiters_for_both_names_are_served_in_arrival_order(lab):
    board, order = Board(), []

    def borrow(name):
        with lab.borrow(name, timeout=DEADLINE):
            order.append(name)

    lab.register("Board", board)
    lab.register("WifiBoard", board)
    names = ["WifiBoard", "Board", "WifiBoard"]
    with ThreadPoolExecutor() as pool, lab.borrow("Board", timeout=DEADLINE):
        for count, name in enumerate(names, 1):
            pool.submit(borrow, name)
            until(lambda count=count: len(lab._publisher.loans.waiting) == count)
    assert order == names


def test_unregistering_the_borrowed_name_frees_the_other(lab):
    board = Board()
    lab.register("Board", board)
    lab.register("WifiBoard", board)
    loan = lab.borrow("Board", timeout=DEADLINE)
    with pytest.raises(LoanLost), loan:  # noqa: PT012
        lab.unregister("Board")
        assert loan.lost.wait(DEADLINE)
    assert lab.find("WifiBoard").ping() == "pong"


def test_url_device_is_refused_under_a_second_name_until_the_first_is_withdrawn(lab):
    lab.register("Board", url=CONSOLE, device="B1")
    with pytest.raises(ServiceTaken, match="metadata"):
        lab.register("WifiBoard", url=CONSOLE, device="B1")
    lab.unregister("Board")
    lab.register("WifiBoard", url=CONSOLE, device="B1")


@pytest.mark.parametrize("thing", [{"target": Board()}, {"url": CONSOLE}])
def test_one_thing_under_two_device_names_is_lent_to_two(lab, thing):
    lab.register("Board", device="B1", **thing)
    lab.register("Board", device="B2", **thing)
    with lab.borrow("Board", timeout=DEADLINE), lab.borrow("Board", timeout=DEADLINE):
        assert on_loan(lab) == [True, True]
