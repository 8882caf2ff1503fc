"""Waits for the lock of `politics lock`, and says what it is waiting for."""

import contextlib

from discovery.signals import SignalQueue
from election import LeaseTerm, Lock, StoreUnavailable
from election.locks.waiting import WaitStrategy
from politics.cli.common import pause, print_error
from politics.cli.lock.records import RunRecords

MIN_STORE_WAIT_SECONDS = 5.0
"""How long to wait for the store even with `--wait 0`. The store may be restarting, or busy with other cron jobs."""


class LockHeld(Exception):
    """The store is reachable, but the lock is held."""


def wait_for_lock(
    target: Lock,
    runs: RunRecords,
    signals: SignalQueue,
    *,
    wait: float | None,
    store_timeout: float | None,
    quiet: bool,
) -> LeaseTerm:
    """Wait up to `wait` seconds for the lock, and up to `store_timeout` for an unreachable store.

    The two limits differ, so a limited wait has two phases. For example, `--wait 0` gives a restarting store five
    seconds to respond, but gives up immediately if the lock is held.
    """
    max_outage = store_timeout  # the limit for each outage, in either phase
    if max_outage is None and wait is None:
        max_outage = runs.once_per  # by then cron has started the next run

    def try_for(timeout: float | None, store_only: bool = False) -> LeaseTerm:
        waiting = InterruptibleWait(signals, once=wait == 0, quiet=quiet, max_outage=max_outage, store_only=store_only)
        return target.wait_for(timeout, plan=runs.plan, waiting=waiting)

    if wait is None:
        return try_for(None)

    # 1. Wait until the store responds, and take the lock if it is free. If it is held, `InterruptibleWait.report`
    # raises `LockHeld`.
    store_wait = max(wait, store_timeout or MIN_STORE_WAIT_SECONDS)
    with contextlib.suppress(LockHeld):
        return try_for(store_wait, store_only=True)

    # 2. Wait for the holder, for what is left of `wait`.
    return try_for(max(0.0, wait - runs.waited()))


class InterruptibleWait(WaitStrategy):
    """A wait strategy that signals can interrupt, and that reports what it is waiting for.

    Args:
        signals: a signal ends the wait with `typer.Exit`.
        once: print nothing, because the lock is tried only once.
        quiet: do not report waiting for the lock. Store outages are still reported, since no host can run the command.
        max_outage: give up after the store has been unreachable for this many seconds, or never if None.
        store_only: wait for the store, but not for a holder.
    """

    def __init__(
        self, signals: SignalQueue, once: bool, quiet: bool, max_outage: float | None = None, store_only: bool = False
    ) -> None:
        super().__init__()
        self._store_only = store_only
        self._max_outage = max_outage
        self._state_since = 0.0  # when `_store_down` last changed
        self._signals = signals
        self._once = once
        self._quiet = quiet
        self._woken = False  # whether `wake` has queued a wake-up since the last `pause` ended
        self._store_down: bool | None = None  # None before the first attempt

    def wake(self) -> None:
        """Interrupt `pause`. Wake-ups are coalesced, so that a signal does not queue behind them."""
        if not self._woken:
            self._woken = True
            self._signals.put(0)

    def report_overrun(self, ttl: float, reason: str) -> None:
        """Print nothing: `report` has explained the wait, unless it must stay quiet because cron mails any output."""

    def pause(self, seconds: float) -> None:
        """Sleep until a signal arrives, `wake` is called or `seconds` have passed."""
        pause(self._signals, seconds)
        self._woken = False

    def report(self, name: str, trouble: StoreUnavailable | None) -> None:
        """Report a switch between waiting for the lock and waiting for the store, but not every new store error.

        Raises:
            StoreUnavailable: the outage has lasted longer than `max_outage`.
            LockHeld: `store_only` is set and the store is reachable.
        """
        if self._store_only and not trouble:
            raise LockHeld
        store_down = trouble is not None
        has_switched = store_down != self._store_down  # always true for the first attempt
        if has_switched:
            self._state_since = self._clock.now()
        if trouble and self._max_outage:
            outage_seconds = self._clock.now() - self._state_since
            if outage_seconds >= self._max_outage:
                raise trouble
        if has_switched and not self._once:
            self._print_reason(name, trouble)
        self._store_down = store_down

    def _print_reason(self, name: str, trouble: StoreUnavailable | None) -> None:
        if trouble is not None:
            print_error(f"Waiting for the store: {trouble}")
        elif not self._quiet:
            print_error(f"Waiting for {name}: another process holds it, or its first use has to wait one --ttl")
