"""`retry_forever`: backoff, failure reporting and stopping."""

import threading

import pytest

from discovery.errors import ConnectionLost
from election.retries import retry_forever
from election.runtime.randomness import own_random
from election.testing import FakeClock

OUTAGE = 60.0
LONGEST = 5.0


def ignore(error: BaseException, attempt: int) -> None:
    pass


def attempt_times() -> list[float]:
    """Retry against a server that is down until `OUTAGE`, and return the attempt times."""
    clock = FakeClock(0.0)
    tried: list[float] = []

    def call() -> None:
        tried.append(clock.now())
        if clock.now() < OUTAGE:
            raise ConnectionLost("the server is down")

    retry_forever(threading.Event(), longest=LONGEST, failed=ignore, clock=clock)(call)
    return tried


def test_retries_of_a_hundred_clients_are_spread_out() -> None:
    own_random.seed(8)
    fleet = [attempt_times() for _ in range(100)]
    back = sorted(tried[-1] for tried in fleet)
    assert back[0] >= OUTAGE
    assert back[-1] < OUTAGE + LONGEST
    assert max(sum(begin <= at < begin + 0.1 for at in back) for begin in back) < 12
    assert max(len(tried) for tried in fleet) < 100, "backoff limits the load"


def test_first_retries_are_quick() -> None:
    own_random.seed(8)
    assert all(sum(at < 1.0 for at in attempt_times()) >= 3 for _ in range(100))


def test_each_failure_is_reported_with_its_attempt_number() -> None:
    reported: list[tuple[str, int]] = []
    errors = [OSError("one"), ConnectionLost("two")]

    def call() -> str:
        if errors:
            raise errors.pop(0)
        return "done"

    stop = threading.Event()
    retry = retry_forever(
        stop, longest=LONGEST, failed=lambda exc, n: reported.append((str(exc), n)), clock=FakeClock()
    )
    assert retry(call) == "done"
    assert reported == [("one", 1), ("two", 2)]


def test_any_exception_is_retried() -> None:
    errors = [ValueError("malformed input"), RuntimeError("can't start new thread"), MemoryError()]

    def call() -> str:
        if errors:
            raise errors.pop()
        return "done"

    assert retry_forever(threading.Event(), longest=LONGEST, failed=ignore, clock=FakeClock())(call) == "done"


def test_keyboard_interrupt_is_not_retried() -> None:
    calls: list[int] = []

    def call() -> None:
        calls.append(1)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        retry_forever(threading.Event(), longest=LONGEST, failed=ignore, clock=FakeClock())(call)
    assert calls == [1]


def test_stop_interrupts_the_wait_and_returns_none() -> None:
    clock, stop = FakeClock(0.0), threading.Event()
    tried: list[float] = []

    def call() -> str:
        tried.append(clock.now())
        raise ConnectionLost("away")

    retry = retry_forever(stop, longest=LONGEST, failed=lambda exc, n: n == 9 and stop.set(), clock=clock)
    assert retry(call) is None
    assert len(tried) == 10
    assert tried[-3] < tried[-2] == tried[-1]
