"""Notify application code when peers join and leave."""

import threading
from collections.abc import Callable

from election.runtime.django_pool import returning_pooled_connections
from politics.peers.directory import process_directory
from politics.peers.peer import Peer, PeerChange, changes
from politics.runtime.loggers import guarded_logger
from politics.settings import heartbeat

log = guarded_logger("politics")

MIN_POLL_SECONDS = 0.1
"""Limits the store reads that a burst of announcements can cause."""


def watch(peers: Callable[[], tuple[Peer, ...]], callback: Callable[[PeerChange, Peer], object]) -> Callable[[], None]:
    """Report changes in `peers()` to `callback` on a dedicated thread. Return a function that cancels the watch.

    The thread polls once per heartbeat for peers in the store. An mDNS announcement wakes it early.
    """
    directory = process_directory()
    period = heartbeat()
    wake = threading.Event()
    cancelled = threading.Event()

    @returning_pooled_connections()
    def run() -> None:
        known: tuple[Peer, ...] = ()
        while not cancelled.is_set():
            wake.clear()
            before = known
            known = peers()
            for change, peer in changes(before, known):
                try:
                    if not cancelled.is_set():
                        callback(change, peer)
                except Exception, SystemExit:  # an exit would only end this thread
                    log.exception("%s: the watch_peers callback failed", peer.group)
            cancelled.wait(MIN_POLL_SECONDS)
            wake.wait(period)

    def cancel() -> None:
        cancelled.set()
        directory.watchers.discard(wake)
        wake.set()

    directory.watchers.add(wake)
    threading.Thread(target=run, name="politics-peer-watch", daemon=True).start()
    return cancel
