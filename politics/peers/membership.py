"""The membership of one worker in its group: what it announces, and how it reacts to the others."""

from __future__ import annotations

import hashlib
import logging
import math
import os
import socket
from dataclasses import replace

from discovery.beacon import Announcement, Beacon
from discovery.board import Notices
from election import Candidate, LeaseTerm, Register, StoreUnavailable
from election.clock import SystemClock
from election.stores import public_url
from politics.peers.directory import PeerDirectory, process_directory
from politics.peers.peer import (
    ANNOUNCEMENT_KIND,
    LISTEN,
    Peer,
    SplitDetector,
    normalize_hostname,
    polls_suffice,
    safe_url,
)
from politics.settings import heartbeat

log = logging.getLogger("politics")

CONFIRM = 4
"""Heartbeats for which two members must name different stores before we report it, and `RETRY` seconds more, in which
both have asked their stores again. By default that is 14 s. A beacon forgets a dead peer after three heartbeats."""
RECHECK, RETRY = 30.0, 2.0
"""Seconds after which we ask our store for its identity again: `RETRY` if it did not answer, or if a peer has named
another store since, and `RECHECK` otherwise."""
NUDGE_EVERY = 0.02
"""Seconds between two nudges at least. So forged announcements cause at most fifty looks at the store a second."""

now = SystemClock().now


class Membership:
    """What one worker announces to its group, and hears from it.

    The worker's thread never waits for this: its calls set an attribute and an event, and the thread of the
    `PeerDirectory` does the rest. That thread also asks the store for its identity, over the worker's own connection,
    since hundreds of workers that start together would open thousands more. So a renewal may wait for one answer. A
    store that does not answer this question does not answer a renewal either.

    Args:
        candidate: the candidate of the worker; its name is the group.
        register: the register of the worker.
        closes: whether the worker closes the register when it has left the group.

    Raises:
        BadPolicy: `$POLITICS_HEARTBEAT` is not a valid number.
    """

    def __init__(self, candidate: Candidate, register: Register, *, closes: bool = False) -> None:
        self.candidate, self.group = candidate, candidate.name
        self.register, self.closes, self.has_left = register, closes, False
        self.store_url = safe_url(public_url(register))
        self.term: LeaseTerm | None = None
        self.identity, self.asked = "", 0.0
        self.nudged, self.nudge_at, self.settled_at = 0.0, math.inf, math.inf
        self.end_at = math.inf
        self.beacon: Beacon | None = None
        self.announcement: Announcement | None = None
        self.tells = 0
        self.announced: tuple[int, Peer] | None = None
        self.splits = SplitDetector(CONFIRM * heartbeat())
        self._joined: PeerDirectory | None = None

    def join(self) -> None:
        """Announce this worker until `leave`. Call this once."""
        self._joined = process_directory()
        self._joined.add(self)

    def leave(self) -> None:
        """Stop announcing this worker."""
        self.has_left = True
        if directory := self._directory():
            directory.remove(self)

    def tell(self, term: LeaseTerm | None) -> None:
        """Announce that this worker leads while `term` is valid, or with None that it does not lead.

        Call this with None when the term has resigned and the store has the open record. That is a nudge: standbys look
        at the store at once, and not only at their next poll. A lost nudge costs one poll, a forged one costs one look.
        """
        self.term = term
        self.tells += 1
        if directory := self._directory():
            directory.look()

    def peers(self) -> tuple[Peer, ...]:
        """Return the other members as they were last heard, ordered by host and pid."""
        directory = self._directory()
        heard = directory.heard_of(self.group) if directory and self in directory.members else []
        return tuple(peer for peer in heard if peer.id != self.candidate.id)

    def heard(self) -> list[Peer]:
        """Return the other members that multicast tells of: only these may use another store.

        Whoever is noted in our store uses it. One that has died stays noted there while the store is away.
        """
        directory = self._directory()
        return [peer for peer in directory.heard.of(self.group) if peer.id != self.candidate.id] if directory else []

    def refresh(self) -> None:
        """Read what others have announced in the store. This waits for a second at most, so no election calls it."""
        if directory := self._directory():
            directory.refresh(self)

    def _directory(self) -> PeerDirectory | None:
        """Return the directory that we joined; None in a forked child, which has no thread for it."""
        return self._joined if self._joined and not self._joined.forked() else None

    # The directory's thread calls what follows. The beacon's thread calls `nudge`, too.

    @property
    def due(self) -> float:
        """When the directory must call `update` again, at the latest."""
        return min(self.nudge_at, self.settled_at, self.end_at)

    @property
    def leads(self) -> bool:
        """Whether this worker is announced as the leader."""
        return self.announced is not None and self.announced[1].leads

    def nudge(self) -> None:
        """Let the candidate look at the store: now, or at `nudge_at` if the last nudge was just before.

        A nudge is put off and never dropped, since it may be the one that matters.
        """
        moment = now()
        if moment - self.nudged >= NUDGE_EVERY:
            self.nudged, self.nudge_at = moment, math.inf
            self.candidate.nudge()
        else:
            self.nudge_at = self.nudged + NUDGE_EVERY

    def update(self, beacon: Beacon) -> Announcement:
        """Announce what is new, ask the store for its identity if that is due, and report peers on another store."""
        if self.closes and not self.asked:  # ask before the first announcement, so that there need not be a second one
            self.identity, self.asked = self.ask(), now()
        announcement = self.announce(beacon)
        if now() >= self.settled_at:
            self.settled_at = math.inf
            self.nudge()
        if now() >= self.nudge_at:
            self.nudge()
        if self.is_time_to_ask():
            self.identity, self.asked = self.ask(), now()
            self.announce(beacon)
        self.splits.confirm = CONFIRM * beacon.pace + RETRY
        for peer in self.splits.check(self.identity, self.heard(), self.asked, now()):
            log.error(
                "%s: SPLIT: %s:%d uses another store (%s) than this worker (%s), so each store has a leader of its "
                "own. Name one store for all members, or give them different groups",
                self.group, peer.host, peer.pid, peer.store, self.identity,
            )  # fmt: skip
        return announcement

    def is_time_to_ask(self) -> bool:
        """Return whether to ask the store for its identity: if we never did, or after `RECHECK` or `RETRY` seconds.

        Announcements may be forged, so they cause at most one question in `RETRY` seconds.
        """
        suspected = any(since > self.asked for since in self.splits.suspects.values())
        return not self.asked or now() - self.asked >= (RETRY if suspected or not self.identity else RECHECK)

    def ask(self) -> str:
        """Return the identity of the store; empty if it does not answer.

        Of several memcached servers, the one that keeps this group counts. So two members with different lists are not
        split if both lists give the group to the same server.
        """
        try:
            identity = self.register.shard(self.group).identity()
        except StoreUnavailable:
            return ""  # the campaign reports it
        except Exception:
            log.exception("%s: the store failed to tell its identity, so a split cannot be detected", self.group)
            return ""
        finally:
            if self.has_left and self.closes:  # the worker may have closed it before we asked, which opened it again
                self.register.close()
        # Users may write stores of their own, which return any text. An announcement has limits.
        fits = identity.isprintable() and len(identity.encode()) <= 200
        return identity if fits else hashlib.sha256(identity.encode()).hexdigest()

    def announce(self, beacon: Beacon) -> Announcement:
        """Announce this worker for the first time, or after a change, or after `tell`.

        A term that resigns is invalid before the store has the open record. If we announce that at this moment,
        standbys look too early. So the `tell(None)` that follows is announced even if nothing has changed.
        """
        tells, us = self.tells, self.as_peer()  # in this order: `tell` sets the term first
        if self.announcement is None or self.beacon is not beacon:  # the last beacon may have ended with an error
            self.beacon = beacon
            self.announcement = beacon.announce(ANNOUNCEMENT_KIND, us.properties(), subject=self.group)
            self.settled_at = now() + LISTEN  # look once more then: the leader may resign before we can hear it
        elif (tells, us) != self.announced:
            if not us.leads and self.is_put_off():
                return self.announcement
            self.announcement.update(us.properties())
        self.announced, self.end_at = (tells, us), math.inf
        return self.announcement

    def as_peer(self) -> Peer:
        """Return what others are to know of this worker now."""
        term = self.term
        fence = term.fence if term and term.valid else None
        host = normalize_hostname(socket.gethostname())
        return Peer(self.group, self.candidate.id, host, os.getpid(), self.identity, fence, self.store_url)

    def says(self) -> Notices:
        """Return what to announce in the store. The thread of its board calls this, even if multicast never works.

        It does not say whether this worker leads. The lease says so, and may change hands with each slot.
        """
        if self.is_time_to_ask():
            self.identity, self.asked = self.ask(), now()
        us = replace(self.as_peer(), fence=None, store_url="")
        return {us.id: us.properties()}

    def is_put_off(self) -> bool:
        """Return whether to announce the end of a term later: after one poll, if the group has many standbys.

        One of them looks at the lease before an announcement would reach it. The announcement would wake all processes
        of a machine at once, and the next leader would have to share the processor with them. For two hundred workers
        on two busy cores, waiting halves the median of a handover.
        """
        directory, poll = self._directory(), self.candidate.policy.poll
        if not directory or not polls_suffice(directory.heard.count(self.group), poll):
            return False
        if self.end_at == math.inf:
            self.end_at = now() + poll
        return now() < self.end_at
