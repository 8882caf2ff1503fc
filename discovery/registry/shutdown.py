"""Graceful shutdown of a registry: draining calls after a signal, and closing at interpreter exit."""

import atexit
import contextlib
import logging
import queue
import weakref
from typing import Protocol

from discovery.remote.server import Server
from discovery.signals import SignalQueue
from election.clock import uptime

log = logging.getLogger("discovery")

WITHDRAWAL_DELAY_SECONDS = 0.5
"""How long a draining provider keeps idle connections open. A client that has not seen the withdrawal yet then gets a
rejection and fails over, instead of losing its connection in the middle of a request."""
DRAIN_POLL_SECONDS = 0.02


class _Closable(Protocol):
    def close(self) -> None: ...


_registries: weakref.WeakSet[_Closable] = weakref.WeakSet()


def drain_calls(server: Server, signals: SignalQueue, grace: float) -> None:
    """Wait up to `grace` seconds for running calls to finish. Another signal ends the wait."""
    started = uptime()
    while (waited := uptime() - started) < grace:
        if not server.calls_in_flight and (waited >= WITHDRAWAL_DELAY_SECONDS or not server.connected):
            return
        with contextlib.suppress(queue.Empty):
            signals.get(DRAIN_POLL_SECONDS)
            break
    if aborted := server.calls_in_flight:
        log.warning("aborting %d running calls after %.1f s (grace=%g)", aborted, uptime() - started, grace)


def close_at_exit(registry: _Closable) -> None:
    """Close a registry at interpreter exit, without keeping it alive until then."""
    _registries.add(registry)


@atexit.register
def _close_all() -> None:
    for registry in list(_registries):
        registry.close()
