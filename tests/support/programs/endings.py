"""A job for each way to end, in a module that the process of an isolated run imports quickly."""

import threading

from election import LeadershipLost


class Panic(BaseException):
    """Like a gevent timeout or a Rust panic."""


class Hostile(RuntimeError):
    def __init__(self):
        self.__cause__ = self

    def __repr__(self):
        raise ValueError

    __str__ = __repr__


def raises(make):
    def job(_wait_for_stop):
        raise make()

    return job


def raises_when_stopped(wait_for_stop):
    wait_for_stop()
    raise OSError("the connection was closed")


def ignores_stop(_wait_for_stop):
    """A marker: each API's runner blocks in its place, until the test has seen what became of the job."""


JOBS = {
    "returns": lambda _wait_for_stop: None,
    "raises": raises(ValueError),
    "raises a BaseException": raises(Panic),
    "raises an unprintable error": raises(Hostile),
    "loses another lease": raises(lambda: LeadershipLost("other")),
    "exits with 0": raises(SystemExit),
    "exits with 1": raises(lambda: SystemExit(1)),
    "raises during stop()": raises_when_stopped,
    "raises after its time limit": raises_when_stopped,
    "ignores its time limit": ignores_stop,
    "is canceled": raises_when_stopped,
    "ignores being canceled": ignores_stop,
}


def end_in_a_process(ending, started, term):
    started.touch()
    if JOBS[ending] is ignores_stop:
        threading.Event().wait()
    JOBS[ending](term.lost.wait)
