"""A world whose batches overlap on each process's connection to memcached, and the breakages of rule 21.

The combiner and the adapter are the library's. The proxy hides restarts, and responses arrive in arbitrary pieces.
Additional invariants:

- A request fails only because of a timeout or a restart, and never because it has read another's response.
- A confirmed swap has the version that the server gave it, in the epoch in which it did.
"""

import contextlib
import functools
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from pymemcache.client.base import Client

from election import Candidate
from election.register import Swap
from election.runtime.forks import ProcessLocal
from election.stores.connections.combiner import Combiner
from election.stores.connections.replies import Pause, Replies, Steps, _Reply
from election.stores.memcached.connection import EpochVersion, ServerConnection
from election.stores.memcached.protocol import NO_CAS, key
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.doorbell import simulated_sender
from tests.simulation.memcached_claims import CLAIM_FAULTS, RARE_LOSS_FAULTS, MemcachedClaimWorld
from tests.simulation.proxy import Access, Link
from tests.simulation.store import TIMEOUT, TTL
from tests.simulation.threads import Event, Process, Thread
from tests.simulation.world import InvariantViolation, World

LOCKS = ("lock", "lock", "other lock", "third lock")
"""What each thread of a process takes."""


class Stream:
    """A connection to the proxy that carries any number of requests at a time. A lost packet stalls it for good."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world: PipelineWorld = process.world
        self._requests = deque[bytes]()
        self._responses = deque[bytes]()
        """Those on their way."""
        self._received = b""
        self._is_stalled = False
        self._unanswered = 0
        self.on_data: Callable[[], object] = lambda: None

    @property
    def is_readable(self) -> bool:
        return bool(self._received)

    def sendall(self, commands: bytes) -> None:
        self._world.seen["request beside another"] += self._unanswered > 0
        self._unanswered += 1
        self._requests.append(commands)
        if len(self._requests) == 1:
            self._world.after(self._world.latency(), self._serve, b"")

    def _serve(self, response: bytes) -> None:
        """Carry out one command. That goes on after the client has given up."""
        world = self._world
        blocked_until = max(self._process.cut_until, world.store.down_until)
        if world.now < blocked_until:
            world.after(blocked_until - world.now + world.rng.choice([0.01, TTL]), self._serve, response)
            return
        served = world.serve(self._requests[0], self._process)
        if served is None:  # the proxy holds it back
            return
        part, self._requests[0] = served
        response += part
        if not self._requests[0]:
            self._requests.popleft()
            self._responses.append(response)
            world.after(world.latency(), self._deliver)
            response = b""
        if self._requests:
            world.after(world.rng.choice([0.0, world.latency()]), self._serve, response)

    def _deliver(self) -> None:
        response = self._responses.popleft()
        self._is_stalled |= self._world.lost() or self._world.now < self._process.cut_until
        if not self._is_stalled:
            self._unanswered -= 1
            self._received += response
            self.on_data()

    def recv(self, size: int) -> bytes:
        if not self._received:
            arrival = Event()
            self.on_data = arrival.set
            if not arrival.wait(TIMEOUT):
                raise TimeoutError("timed out")
        size = self._world.rng.choice([size, size, self._world.rng.randint(1, len(self._received))])
        chunk, self._received = self._received[:size], self._received[size:]
        return chunk

    def begin_response(self) -> None:
        """Only silence is limited here."""

    def close(self) -> None:
        """The proxy does not react to a close."""


class StreamAccess(Access):
    """Connects through a `Stream`."""

    def connect(self, host: str, port: int, timeout: float, ip: str = "") -> Client:
        client = Client((host, port))
        client.sock = Stream(self.process)
        return client


class PipeliningLink(Link):
    """The adapter with its combiner, which a subclass does not normally get."""

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self._world: PipelineWorld = process.world
        self.access = StreamAccess(process)
        self._combiner = ProcessLocal(functools.partial(Combiner, 256, self._holder.get().queue, overlaps=True))

    def _use[T](self, work: Callable[..., T], *args: Any) -> T:
        def checked(connection: ServerConnection) -> T:
            try:
                return work(connection, *args)
            except Exception as exc:
                self._world.seen["several batches failed"] += len(connection.replies._pending) > 1
                if not isinstance(exc, TimeoutError) and "restarted" not in str(exc) and "identity" not in str(exc):
                    self._world.fail(f"a request failed with {exc!r}")
                raise

        return super()._use(checked)

    def _after_swapping(self, swaps: Sequence[Swap], answers: Sequence[EpochVersion | None]) -> Steps[None]:
        for swap, version in zip(swaps, answers, strict=False):
            if version and version.cas != NO_CAS:
                self._world.verify_version(swap, version)
        return super()._after_swapping(swaps, answers)


class PipelineWorld(MemcachedClaimWorld):
    """Each process has a thread for each of `LOCKS`, beside its worker."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, workers=3, **options)
        self.seen = Counter[str]()
        """How often each situation that this world is meant to reach has occurred."""

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with super()._patched(), simulated_sender():
            yield

    def latency(self) -> float:
        """Keep the server far enough away that requests meet."""
        return max(super().latency(), self.rng.uniform(0.002, 0.02) * TTL)

    def link(self, process: Process) -> PipeliningLink:
        with self.as_process(process):
            return PipeliningLink(process)

    def hold(self, candidate: Candidate) -> None:
        for name in LOCKS:
            Thread(self.use_lock, (candidate, name, TTL)).start()

    def verify_version(self, swap: Swap, version: EpochVersion) -> None:
        """Check the version of a confirmed swap."""
        if swap.expected and swap.expected.epoch != version.epoch:
            self.fail(f"a swap of {swap.name} was confirmed in another epoch")
        if (key(swap.name), int(version.cas)) not in self.flags:
            self.fail(f"a swap of {swap.name} got another's version")

    def fail(self, what: str) -> None:
        """End the run after this step. An exception would not, because the sender catches them all."""
        self.violation = InvariantViolation(f"{what}, at {self.now:.3f}")


def reads_out_of_turn(self: Replies, responses: Iterator[Any], request_bytes: int = 0) -> Steps[Iterator[Any]]:
    reply = _Reply(responses, request_bytes, may_be_buffered=True)
    self._pending.append(reply)
    yield Pause.REPLY
    self._pending.remove(reply)
    return reply.responses


def breakage(what: str, patch: tuple[Any, str, Any], kinds: tuple[str, ...]) -> Breakage:
    return Breakage("21", what, (patch,), kinds, PipelineWorld, SHORT_SECONDS)


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [
    ("batches in flight on memcached", CLAIM_FAULTS, PipelineWorld),
    ("batches in flight on a memcached that rarely loses data", RARE_LOSS_FAULTS, PipelineWorld),
]
CAUGHT = (
    breakage("pymemcache is called while replies are unread", (Replies, "read_all", lambda _self: None), ("restart",)),
    breakage("a request without a pause reads out of turn", (Replies, "expect", reads_out_of_turn), ("restart",)),
)
