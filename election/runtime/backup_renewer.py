"""Keeps leases alive while something blocks all greenlets of a gevent or eventlet process.

The regular renewer is a greenlet there, so a real thread stands by and renews whatever is overdue. That thread takes no
locks, because a blocked greenlet may hold them. It opens its own connections, because a patched socket belongs to the
thread that created it.
"""

import copy
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from election.runtime.greenlets import RealThreads, destroy_thread_hub, is_exiting, real_threads, start_real_thread
from election.runtime.loggers import guarded_logger

log = guarded_logger("election")

CHECK_INTERVAL_SECONDS = 0.1


class Renewable(Protocol):
    """The part of `LeaseTerm` that this module uses."""

    name: str
    resigned: bool

    @property
    def register(self) -> Any: ...

    @property
    def valid(self) -> bool: ...

    @property
    def renew_at(self) -> float: ...

    def retry_at(self, now: float) -> float: ...

    def renew_from_real_thread(self, register: Any) -> bool: ...


class BackupRenewer:
    """Renews overdue terms from a real thread.

    Args:
        terms: returns the current terms, without locking.
        now: returns the time on the terms' clock.
        store_error: the exception class of store failures, which the regular renewer reports.
    """

    def __init__(
        self, terms: Callable[[], Sequence[Renewable]], now: Callable[[], float], store_error: type[Exception]
    ) -> None:
        self._terms = terms
        self._now = now
        self._store_error = store_error
        self._warned = False

    def start(self, is_needed: Callable[[], bool]) -> None:
        """Run until `is_needed` returns False. Does nothing unless threads are monkey-patched."""
        real = real_threads()
        if real:
            start_real_thread(real, lambda: self._run(real, is_needed))

    def _run(self, real: RealThreads, is_needed: Callable[[], bool]) -> None:
        registers: dict[int, Any] = {}  # this thread's copy of each register, by `id`; None if it cannot be copied
        while is_needed() and not is_exiting():
            real.sleep(CHECK_INTERVAL_SECONDS)
            for term in self._terms():
                if term.resigned or not term.valid:
                    continue
                # Leave the first attempt to the regular renewer. Step in when it would retry, had that attempt failed.
                overdue_at = term.retry_at(term.renew_at)
                if self._now() >= overdue_at:
                    self._renew(term, registers)
        if registers:  # otherwise this thread has opened no connection, and so has no gevent hub to destroy
            for register in filter(None, registers.values()):
                register.close()
            destroy_thread_hub()

    def _renew(self, term: Renewable, registers: dict[int, Any]) -> None:
        try:
            if id(term.register) not in registers:
                registers[id(term.register)] = _copy_register(term.register)
            register = registers[id(term.register)]
            if not register:
                return
            renewed = term.renew_from_real_thread(register)
            if renewed and not self._warned:
                self._warned = True
                log.warning(
                    "%s: something blocks all greenlets of this process; a real thread is renewing its leases, but "
                    "nothing else runs and the job cannot be stopped",
                    term.name,
                )
        except self._store_error:
            log.debug("%s: cannot renew from a real thread either", term.name, exc_info=True)
        except Exception:
            log.exception("%s: cannot renew from a real thread", term.name)


def _copy_register(register: Any) -> Any:
    """Return a register for the same store with its own connections, or None if it cannot be copied."""
    try:
        return copy.copy(register)
    except TypeError as exc:
        log.warning("leases will be lost while something blocks all greenlets: %s", exc)
        return None
