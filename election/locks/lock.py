"""`Lock`, `Semaphore` and `ReadWriteLock`, for all machines together. Each is made of leases.

- **A lock is not reentrant.** A thread that holds it and asks for it again gets an error at once (`blocks`).
- **A block that has lost its lock raises at its end.** Its code may have run at the same time as another holder's, and
  the caller must know.
- **The decorator refuses async functions.** Waiting for a lock blocks the thread, and a task that is cancelled
  meanwhile would leave a lease behind. `politics.lead` waits for the same lease in a coroutine.
"""

import functools
import inspect
import sys
from collections.abc import Callable, Sequence
from typing import ParamSpec, TypeVar

from election.candidate import Plan
from election.durations import Duration, total_seconds
from election.errors import BadPolicy, NotElected
from election.lease import LeasePolicy
from election.locks import with_blocks
from election.locks.shared_lease import LockCandidate, SharedCandidate, turn_of
from election.locks.waiting import IN_COROUTINES, Acquisition, WaitStrategy, keep_date
from election.record import check_name
from election.register import Register
from election.rules import View
from election.runtime.greenlets import in_event_loop
from election.stores.default_store import choose_store, open_shared_store
from election.term import LeaseTerm

MAX_PERMITS = 1000

P = ParamSpec("P")
R = TypeVar("R")


class Lock:
    """A lock with one holder at a time, on all machines together: `with Lock("nightly", store=…) as term: …`.

    The lock is a lease. So it is free again `ttl` seconds after its holder has died. A holder that cannot reach the
    store loses the lock: `term.valid` becomes false, and `term.check()` raises. If this happens before the end of the
    block, the block raises `LeadershipLost`, unless it raises something else. With `term.fence` the place where effects
    land can refuse those of an earlier holder.

    As a decorator it lets one call of a function run at a time: `@exclusive("nightly", store=…)`.

    The constructor does no I/O. Several threads may share one object, and exclude each other. If a thread is in the
    `with` block of a lock and asks for the same lock again, through this object or another one, it gets `NotElected` at
    once, since it would wait for itself. The block of a generator may end in another thread than it began in. A forked
    child holds no lock. Waiting blocks the thread. In a coroutine use `politics.lead`, which takes the same lease.

    Args:
        name: of the lease; printable, at most 80 bytes of UTF-8. `politics lock NAME` means the same lock.
        store: the URL of a store, or a `Register`; by default `$POLITICS_STORE`, else a file of this user.
        ttl: seconds after which a silent holder is replaced; the same for all who use this name.
        timeout: seconds for which `with` and a call wait at most; 0: try once, None: as long as it takes.

    Raises:
        BadPolicy: the name or a time cannot work.
        BadStoreURL: the store cannot be used.
    """

    _kind: type[LockCandidate] = LockCandidate
    _reentrant = False

    def __init__(
        self, name: str, *, store: str | Register | None = None, ttl: Duration = 10.0, timeout: Duration | None = None
    ) -> None:
        self.name, self.timeout = check_name(name), _checked(timeout)
        self._leases: Sequence[str] = [name]
        self._seen: dict[str, View] = {}
        self._policy, self._store = LeasePolicy(ttl=ttl), store
        if store is not None:
            self._register()  # raises if the URL is wrong

    def acquire(self, timeout: Duration | None = None) -> LeaseTerm:
        """Wait until you hold the lock, and return its term, which is a context manager too.

        `term.resign()` releases the lock, from any thread. Ctrl-C ends the wait, and then nothing is held. If the
        holder may have died, this waits until that is certain, even after `timeout`, but for one `ttl` at most.
        Otherwise a program that is started again and again, and tries only once each time, would never see that the
        holder has died.

        Args:
            timeout: seconds to wait at most; None: as many as were given to the lock.

        Raises:
            NotElected: somebody else holds it, or this thread is in its `with` block.
            StoreUnavailable: the store did not answer in time.
            BadRecord: its cell holds something that is not a lease.
        """
        return self.wait_for(self.timeout if timeout is None else _checked(timeout))

    def wait_for(
        self, timeout: Duration | None, *, plan: Plan = keep_date, waiting: WaitStrategy | None = None
    ) -> LeaseTerm:
        """Do what `acquire` does, for a program that waits in its own way: see `Acquisition`."""
        register = self._register()
        if not self._reentrant and with_blocks.would_wait_for_itself(register.shard(self.name), self.name):
            remedy = f": {IN_COROUTINES}" if in_event_loop() else ""
            raise NotElected(f"{self.name}: this thread holds it already, and would wait for itself{remedy}")
        return Acquisition(register, self.name, self._leases, self._policy, self._kind, self._seen, plan, waiting).run(
            total_seconds(timeout)
        )

    def __enter__(self) -> LeaseTerm:
        term = self.acquire()
        try:
            with_blocks.begin(self, term, sys._getframe(1))
            return term
        except BaseException:  # Ctrl-C: the block does not begin, so `__exit__` is never called
            with_blocks.end(term)
            term.resign()
            raise

    def __exit__(self, *exc: object) -> None:
        term = with_blocks.ending(self, sys._getframe(1))
        if term is None:
            raise RuntimeError(
                f"{self.name}: this block began in another thread, and others hold this lock too, so nobody can tell "
                "which one ends, and it is still held: use what `acquire()` returns, which may end in any thread"
            )
        try:
            with_blocks.end(term)
        finally:
            term.__exit__(*exc)

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        """Return `function` with this lock held during each call.

        Raises:
            BadPolicy: `function` is async or a generator. Its work begins only after the call has returned.
        """
        if any(
            is_so(function)
            for is_so in (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
        ):
            raise BadPolicy(
                f"{function!r} is async or a generator, and its work begins after the call: take the lock within it, "
                f"in a coroutine with `async with politics.lead({self.name!r})`"
            )

        @functools.wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return function(*args, **kwargs)

        return call

    def __getstate__(self) -> dict[str, object]:
        """Return the state to pickle, without the views of leases: their times are those of this machine's clock."""
        return vars(self) | {"_seen": {}}

    def _register(self) -> Register:
        return open_shared_store(choose_store(self._store))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"


exclusive = Lock
"""`Lock`, under a name that reads well as a decorator."""


class Semaphore(Lock):
    """Like a `Lock`, but with up to `permits` holders at a time, on all machines together.

    Each permit is a lease of its own, so fences of different permits cannot be compared. A thread may hold several
    permits. `politics lock -n PERMITS NAME` takes one of the same permits.

    Args:
        name: the leases are `name/0`, `name/1` and so on.
        permits: how many there are, from 1 to 1000; the same for all who use this name.
        store, ttl, timeout: as for `Lock`.
    """

    _reentrant = True

    def __init__(
        self,
        name: str,
        permits: int,
        *,
        store: str | Register | None = None,
        ttl: Duration = 10.0,
        timeout: Duration | None = None,
    ) -> None:
        super().__init__(name, store=store, ttl=ttl, timeout=timeout)
        if type(permits) is not int or not 1 <= permits <= MAX_PERMITS:
            raise BadPolicy(f"permits must be a number from 1 to {MAX_PERMITS}, not {permits!r}")
        check_name(f"{name}/{permits - 1}")
        self._leases = [f"{name}/{number}" for number in range(permits)]


class SharedLock(Lock):
    """The `read` side of a `ReadWriteLock`."""

    _kind = SharedCandidate


class ReadWriteLock:
    """A lock with many readers at a time or one writer, on all machines together.

        catalogue = ReadWriteLock("catalogue", store=…)
        with catalogue.read as term: …
        with catalogue.write as term: …

    Use `read` and `write` as you use a `Lock`. `write` is the same lock as `Lock(name)` and `politics lock NAME`.
    `read` is the same as `politics lock --shared NAME`. While a writer waits for readers, no new reader begins. A
    writer's fence is larger than those of all earlier readers, and smaller than those of all later ones.

    A writer usually begins as soon as the last reader has left. It waits for one `ttl` more if a reader has died, if
    the store has lost the record, or if there were more than 16 readers at once.

    Args:
        name: as for `Lock`, at most 75 bytes.
        store, ttl, timeout: as for `Lock`.
    """

    def __init__(
        self, name: str, *, store: str | Register | None = None, ttl: Duration = 10.0, timeout: Duration | None = None
    ) -> None:
        check_name(turn_of(name))
        self.name = name
        self.read: Lock = SharedLock(name, store=store, ttl=ttl, timeout=timeout)
        self.write = Lock(name, store=store, ttl=ttl, timeout=timeout)

    def __repr__(self) -> str:
        return f"<ReadWriteLock {self.name!r}>"


def _checked(timeout: Duration | None) -> float | None:
    timeout = total_seconds(timeout)
    # `True` would count as one second. In `threading.Lock.acquire` it means that the call may block.
    if timeout is not None and (type(timeout) is bool or not isinstance(timeout, int | float) or not timeout >= 0):
        raise BadPolicy(f"timeout must be a number of seconds, 0 or more, not {timeout!r}")
    return timeout
