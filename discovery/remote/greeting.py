"""How long a new connection waits for the server's TLS handshake, greeting and key proof.

A server whose methods compete for the GIL is slow to greet, but keeps answering on its other connections. A frozen one
answers nobody. So the connect timeout counts the server's silence, not the age of the connection.

Slow greetings are also what moves calls from a busy provider to an idle one. A call that can fail over therefore gets
no extra time, and a faster listener would make an overload worse.
"""

import ssl
from collections.abc import Callable
from dataclasses import dataclass

from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Message
from election.runtime.signals import is_from_signal_handler


@dataclass(kw_only=True)
class GreetingWait:
    """The waits of one attempt to connect. All times are in seconds.

    Attributes:
        silence: returns how long ago the server last answered this client, on any connection.
        max_silence: the silence after which a wait is no longer extended.
        deadline: the time on `clock` beyond which no wait is extended.
        fail_over: called when the server is slow. Returns True if the call will go to another one instead.
        overtime: by how much the waits have been extended so far.
        is_only_busy: whether the deadline has ended the wait for a server that is answering and has no replacement.
    """

    silence: Callable[[], float]
    max_silence: float
    clock: Callable[[], float]
    deadline: float
    fail_over: Callable[[], bool]
    overtime: float = 0.0
    is_only_busy: bool = False

    def shake_hands(self, sock: ssl.SSLSocket, timeout: float) -> None:
        """Perform the client side of the TLS handshake."""

        def step(seconds: float) -> None:
            sock.settimeout(seconds)
            sock.do_handshake()

        self.run(step, timeout)

    def receive(self, connection: MessageSocket, timeout: float) -> Message:
        """Wait for the greeting or the key proof."""
        return self.run(lambda seconds: connection.receive(seconds, whole=seconds), timeout)

    def run[T](self, step: Callable[[float], T], timeout: float) -> T:
        """Return `step(timeout)`. After a `TimeoutError`, resume the step while the server is worth waiting for."""
        started = self.clock()
        due = started + timeout
        while True:
            try:
                result = step(timeout)
            except TimeoutError as error:
                if is_from_signal_handler(error):
                    raise
                now = self.clock()
                silence = self.silence()
                if silence >= self.max_silence or self.fail_over():
                    raise
                if now >= self.deadline:
                    self.is_only_busy = silence < now - started  # an earlier answer may have come just before a freeze
                    raise
                timeout = min(self.max_silence - silence, self.deadline - now)
            else:
                ended = min(self.clock(), self.deadline)
                self.overtime += max(0.0, ended - due)
                return result
