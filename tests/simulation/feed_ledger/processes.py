"""Runs scripts as if each had its own process. Only threads, signals and sockets are replaced."""

import contextlib
import functools
import math
import threading
from types import SimpleNamespace
from unittest.mock import patch

from politics.sharing.assignment_table import ItemAssignment
from politics.sharing.connections import coordinator_request
from politics.sharing.consumer import CoordinatorLost
from politics.sharing.item_term import SessionLease, session_validity_seconds
from politics.testing import Rehearsal
from politics.testing.turns import TurnThread


@contextlib.contextmanager
def rehearsal_with_processes():
    """Yield a `Rehearsal` in which a `Process` can use `feed` and `items`."""
    test = Rehearsal()
    clock = test.clock
    wait = clock.wait
    servers = {}

    def interruptible_wait(event, seconds):
        is_set = wait(event, seconds)
        if isinstance(process := _current_process(), Process):
            process.handle_signal()
        return is_set

    def listen(endpoint, _clock, _policy):
        process = _current_process()
        process.endpoint = endpoint
        address = f"near://{process.number}"
        servers[address] = process
        return SimpleNamespace(address=address, id=str(process.number), close=process.disconnect)

    def connect(_client, address, _clock, policy):
        return Connection(servers[address], clock, policy)

    with (
        patch.object(clock, "wait", interruptible_wait),
        test,
        patch("threading.Thread", functools.partial(TurnThread, clock)),
        patch("politics.sharing.feeds.feed.Network", listen),
        patch("politics.sharing.feeds.items.RemoteConnection", connect),
    ):
        try:
            yield test
        finally:
            clock.close()  # before the rehearsal revives the killed processes


def _current_process():
    return getattr(threading.current_thread(), "owner", None)


class Process:
    """Calls `script` with itself, and owns every thread that this starts."""

    def __init__(self, clock, number, script):
        self.number = number
        self.endpoint = None
        self.connections = []
        self.exited = threading.Event()
        self._clock = clock
        self._has_signal = False
        self._main_thread = self.start_thread(lambda: self._run(script))

    def _run(self, script):
        with contextlib.suppress(SystemExit):
            script(self)
        self.exited.set()

    def start_thread(self, target):
        thread = TurnThread(self._clock, target=target, daemon=True)
        thread.owner = self
        thread.start()
        return thread

    def terminate(self):
        """Send SIGTERM. Its handler calls `sys.exit`, as the manual advises."""
        self._has_signal = True
        self._main_thread.until = self._clock.now()

    def handle_signal(self):
        if self._has_signal and threading.current_thread() is self._main_thread:
            self._has_signal = False
            raise SystemExit(143)

    def kill(self):
        self._clock.pause(self)
        self.disconnect()

    def disconnect(self):
        self.endpoint = None
        for connection in self.connections:
            connection.close()


class Connection:
    """Takes the place of a `RemoteConnection`, and calls the feeder's `Endpoint` directly."""

    own = False

    def __init__(self, server, clock, policy):
        self.proof = SessionLease(clock, session_validity_seconds(policy))
        self._server = server
        self._clock = clock
        self._stream = None
        self._is_closed = False
        self._is_canceled = False
        self._blocking_call = threading.Event()
        server.connections.append(self)
        _current_process().connections.append(self)

    def join(self, consumer, session_number, round_number, claims):
        self._consumer = consumer
        self._session_number = session_number
        with coordinator_request():
            claim_list = [*map(list, claims.items())]
            self._stream = self._endpoint().join(consumer, "host:1", round_number, claim_list, session_number)
        return self.renew()

    def renew(self):
        with coordinator_request():
            self._endpoint()
            batch = self._stream.next_batch()
        self.proof.extend(self._clock.now())
        return batch

    def exchange(self, finished, wanted):
        """Serve the request on a thread of the feeder, because either process can die while it blocks."""
        endpoint = self._endpoint()
        ended = threading.Event()
        responses = []

        def serve():
            with contextlib.suppress(LookupError):
                reports = [*map(list, finished)]
                responses.append(endpoint.exchange(self._consumer, reports, wanted, self._session_number))
            ended.set()

        self._server.start_thread(serve)
        self._blocking_call = ended
        if wanted and self._is_canceled:
            ended.set()
        self._clock.wait(ended, math.inf if wanted else 1)
        if not responses:
            raise CoordinatorLost("The call was refused or canceled")
        (assignments,) = responses
        return assignments and [ItemAssignment(*entry) for entry in assignments]

    def cancel(self):
        self._is_canceled = True
        self._blocking_call.set()

    def close(self):
        self.cancel()
        if self._stream and self._server.endpoint and not self._is_closed:
            self._stream.left = True
            self._stream.cancel()
        self._is_closed = True

    def _endpoint(self):
        if self._is_closed or self._server.endpoint is None:
            raise CoordinatorLost("The connection is closed")
        return self._server.endpoint
