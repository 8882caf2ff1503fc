"""A resumable job on the fake clock, and what an operator sees of it."""

import threading

import pytest

from politics import Group, resumable

NAME = "shop/job"
ITEMS = list(range(10))
PERIOD = 3600


class Ledger:
    """A job whose items take a second each."""

    def __init__(self, clock):
        self.clock = clock
        self.items = ITEMS[::-1]
        self.done = []
        self.raises = []
        """The items that raise, once for each mention."""
        self.job = resumable(lambda: self.items)(self.process)

    def process(self, item):
        if item in self.raises:
            self.raises.remove(item)
            raise ConnectionError
        self.clock.wait(threading.Event(), 1)
        self.done.append(item)

    def advance_to(self, count):
        """Run until the middle of the item that follows this many calls."""
        for _ in range(400):
            if len(self.done) >= count:
                return
            self.clock.advance(0.25)
        pytest.fail(f"only {self.done} were done")


def status():
    (lease,) = Group(NAME).status().leases
    return lease


def reasons():
    return [problem.reason for problem in Group(NAME).status().problems]
