"""A world whose store sends change notifications ("hints" in the code), and whose workers rely on them.

Notifications are delayed by up to two leases, silently lost, duplicated, reordered, or sent in spurious bursts. The
stream also disconnects and reconnects. A lost notification may delay an election by nine polls. With no other faults, a
killed leader is replaced when its lease expires, and a stopped one within ten polls even without a notification.
"""

import random
from collections import deque
from collections.abc import Callable
from typing import Any

from election import Candidate
from election.rules import HINTED_POLL_FACTOR
from tests.simulation.store import DRIFT, TTL, Link
from tests.simulation.threads import Event, Process, Thread
from tests.simulation.world import STANDARD_FAULTS, Fault, InvariantViolation, World

STREAM_FAULTS = ("mute", "mute", "mute", "noise", "unplug")
"""`mute` drops notifications silently, `noise` sends spurious ones, and `unplug` visibly disconnects the stream."""
HINT_FAULTS = (*STANDARD_FAULTS, *STREAM_FAULTS, *STREAM_FAULTS)
HEALTHY_STORE_FAULTS = ("kill", "kill", "stop", *STREAM_FAULTS)
"""Crashes and stops with a healthy store and network, where the failover time has a known bound."""


class HintLink(Link):
    """A connection that receives change notifications on a dedicated thread."""

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.watches: list[SimHints] = []
        self._inbox: deque[SimHints] = deque()
        self._inbox_ready = Event()
        assert isinstance(self.world, HintWorld)
        self.world.links.append(self)

    def watch(self, name: str, notify: Callable[[], object]) -> "SimHints":
        if not self.watches:
            Thread(self._listen).start()
        hints = SimHints(self, name, notify)
        self.watches.append(hints)
        return hints

    def arrive(self, hints: "SimHints") -> None:
        self._inbox.append(hints)
        self._inbox_ready.set()

    def _listen(self) -> None:
        while self.watches:
            self._inbox_ready.clear()
            while self._inbox:
                self._inbox.popleft().notify()
            self._inbox_ready.wait_until(1e9)


class SimHints:
    """The subscription that `HintLink.watch` returns. It reports `live` even while notifications are muted."""

    def __init__(self, link: HintLink, name: str, notify: Callable[[], object]) -> None:
        self.link, self.name, self.notify = link, name, notify

    @property
    def live(self) -> bool:
        world = self.link.world
        assert isinstance(world, HintWorld)
        return world.now >= world.unplugged_until

    def close(self) -> None:
        if self in self.link.watches:
            self.link.watches.remove(self)
            self.link.arrive(self)  # wake the listener, which exits after the last subscription


class HintWorld(World):
    """A world with change notifications. It also checks the failover time when no other fault is active."""

    link = HintLink
    poll = TTL / 14
    lost_hint_delay = (HINTED_POLL_FACTOR - 1) * TTL / 14

    def __init__(self, seed: int, faults: list[Fault], seconds: float, **more: Any) -> None:
        super().__init__(seed, faults, seconds, **more)
        self.hint_rng = random.Random(f"hints {seed}")
        self.links: list[HintLink] = []
        self.muted_until = self.unplugged_until = self.faulty_until = 0.0
        self.hints = self.lost_hints = self.other_faults = self.replaced = 0
        self.store.landed = lambda name, _before, _data: self.changed(name)

    def observe(self, candidate: Candidate) -> None:
        """Disable the observer of the empty cell, which would poll constantly."""

    def changed(self, name: str) -> None:
        """Notify the watchers of a cell that was just written."""
        for link in self.links:
            for hints in link.watches:
                if hints.name == name and link.process.alive:
                    self.send(hints)

    def send(self, hints: SimHints) -> None:
        """Deliver, drop or duplicate one notification."""
        self.hints += 1
        if self.now < max(self.muted_until, self.unplugged_until):
            self.lost_hints += 1
            return
        faulty = self.now < self.faulty_until
        for _ in range(self.hint_rng.choice([1, 1, 1, 2])):
            late = self.hint_rng.choice([0.01, 0.5, 2.0]) * self.hint_rng.random() * TTL if faulty else 0.0
            self.after(late + self.hint_rng.uniform(0.0005, 0.005), hints.link.arrive, hints)

    def send_spurious(self, until: float) -> None:
        """Send hundreds of spurious notifications per second."""
        for link in self.links:
            for hints in link.watches:
                self.after(0.0, link.arrive, hints)
        if self.now < until:
            self.after(0.003, self.send_spurious, until)

    def inject(self, fault: Fault) -> None:
        if not self.workers:
            return
        process, _ = self.fault_target(fault)
        end = self.now + fault.seconds
        ends_leader = fault.kind in ("kill", "stop") and any(
            owner is process and term.name == "job" and self.valid(owner, term) for owner, term in self.claims
        )
        calm = self.now > self.faulty_until + TTL
        notified = self.now > max(self.muted_until, self.unplugged_until) + TTL
        if ends_leader and self.hint_rng.random() < 0.5:  # drop the notification too
            self.muted_until = max(self.muted_until, self.now + TTL)
            notified = False
        super().inject(fault)
        match fault.kind:
            case "mute":
                self.muted_until = max(self.muted_until, end + TTL)
            case "noise":
                self.send_spurious(self.now + min(fault.seconds, 0.3))
            case "unplug":
                self.unplugged_until = max(self.unplugged_until, end)
                for at in (0.0, end - self.now):
                    for link in self.links:
                        for hints in link.watches:
                            self.after(at, link.arrive, hints)
            case _:
                self.other_faults += 1
                self.faulty_until = max(self.faulty_until, end)
        self.quiet_since = max(self.quiet_since, self.muted_until)
        if ends_leader and calm and (fault.kind == "stop" or notified):
            # Either the standbys were notified of its last renewal, or a poll will find that it resigned.
            within = (
                TTL * (1 + DRIFT) / (1 - DRIFT) + self.poll
                if fault.kind == "kill"
                else HINTED_POLL_FACTOR * self.poll / (1 - DRIFT)
            )
            self.after(within + 0.05, self.verify_replaced, self.now, self.other_faults)

    def verify_replaced(self, since: float, other_faults: int) -> None:
        """Check that there has been a leader after `since`, unless another fault intervened."""
        if other_faults == self.other_faults:
            self.replaced += 1
            if self.last_leader_at <= since:
                self.violation = InvariantViolation(
                    f"no leader at {self.now:.3f}, and the last one left at {since:.3f}"
                )
