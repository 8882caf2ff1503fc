"""Lets a lock work while nobody advances the fake clock, as in an async test or behind a test client.

The lock's timeout then passes in real time. Leases stay on the fake clock: their renewers get no turn meanwhile, so
a waiter that counted real time would take the lock from a live holder.
"""

from election.clock import uptime
from politics.testing.turns import LONGEST_CHECK_SECONDS, TurnThread

FIRST_CHECK_SECONDS = 0.0005
"""Most blocks are brief, so their threads check early, and then less and less often."""


class SelfStartingThread(TurnThread):
    """A thread that takes its own turn once its wait has ended in real time.

    While the test advances the clock, the thread gets its turns like any other. During a turn that it has taken itself,
    the clock cannot advance, so a lease that it wins cannot expire before it has a renewer.
    """

    _has_own_turn = False

    def _await_turn(self) -> None:
        started_at = uptime()
        while True:
            waited = uptime() - started_at
            if self.due() <= self.clock.now() + waited and self._take_own_turn():
                self.clock._real_waits.seconds += waited
                return
            if self._turn.acquire(timeout=min(FIRST_CHECK_SECONDS + waited, LONGEST_CHECK_SECONDS)):
                return

    def _take_own_turn(self) -> bool:
        """Stop the clock until `_yield_turn`. Return False if the clock is about to give this thread a turn."""
        self.clock._standstill.acquire()
        self._has_own_turn = self in self.clock.waiting
        if self._has_own_turn:
            self.clock.waiting.remove(self)
        else:
            self.clock._standstill.release()
        return self._has_own_turn

    def _yield_turn(self) -> None:
        if self._has_own_turn:
            self._has_own_turn = False
            self.clock._standstill.release()
        else:
            super()._yield_turn()
