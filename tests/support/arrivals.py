"""Lock requests that arrive at a fixed rate. A fixed pool of threads slows down with the store, and hides a backlog."""

import contextlib
import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from tests.support.processes import Process, running
from tests.support.waiting import DEADLINE, until


class Response(NamedTuple):
    """The end of one request. `backlog` counts the others that were unfinished then."""

    at: float
    served: bool
    backlog: int


class BacklogRemains(AssertionError):
    """The server is running, but has not caught up."""


def start_of_streak(responses: Iterable[Response], length: int, max_backlog: int) -> Response | None:
    """Return the first of `length` responses in a row that were served with at most `max_backlog`, if there is one."""
    streak = []
    for response in responses:
        if response.served and response.backlog <= max_backlog:
            streak.append(response)
        else:
            streak.clear()
        if len(streak) == length:
            return streak[0]
    return None


class Arrivals:
    """A running `order_server`. Times are those of `token_worker.now`."""

    def __init__(self, process: Process, rate: int, max_backlog: int) -> None:
        self._process = process
        self._streak_length = max_backlog + rate  # long enough to include requests that arrive during the streak
        self._max_backlog = max_backlog
        self._responses: list[Response] = []

    def responses(self, since: float = 0.0) -> list[Response]:
        """Return the responses after the time `since`."""
        lines = [line for line in self._process.lines if line.startswith("{")]
        self._responses += [Response(**json.loads(line)) for line in lines[len(self._responses) :]]
        return [response for response in self._responses if response.at > since]

    def wait_until_caught_up(self, since: float = 0.0) -> float:
        """Return when the server first kept up with the arrivals after `since`, or raise `BacklogRemains`."""
        with contextlib.suppress(AssertionError):
            return until(lambda: start_of_streak(self.responses(since), self._streak_length, self._max_backlog)).at
        assert self._process.popen.poll() is None, "\n".join(["the server has exited:", *self._process.lines[-40:]])
        responses = self.responses(since)
        if not responses:
            raise BacklogRemains("no request has ended")
        served = sum(response.served for response in responses)
        raise BacklogRemains(
            f"served {served} of {len(responses)} requests; the last left {responses[-1].backlog} waiting"
        )


@contextlib.contextmanager
def steady_arrivals(
    url: str, *, rate: int, max_backlog: int, ttl: float, library: str = "politics", within: Sequence[str] = ()
) -> Iterator[Arrivals]:
    """Run a server that gets `rate` requests a second, and yield once it keeps up. `within` is a command prefix."""
    program = (sys.executable, "-m", "tests.support.programs.order_server")
    with running(*within, *program, library, url, rate, ttl) as process:
        process.line("{", timeout=2 * DEADLINE)  # on some stores, this takes three leases
        arrivals = Arrivals(process, rate, max_backlog)
        try:
            arrivals.wait_until_caught_up()
        except BacklogRemains as error:
            raise BacklogRemains(f"even before a fault, {error}") from None
        yield arrivals
