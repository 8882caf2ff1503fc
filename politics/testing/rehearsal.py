"""`Rehearsal`: within its block, the workers of this process have a clock and a store that a test controls.

The clock, the threads and the store are handed in by way of `election.runtime.overrides`. Arguments would not do:
the class of a
user may have a constructor of its own, and a `Scheduler` is often made when its module is imported.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import random
import threading
from collections.abc import Callable
from typing import Any, TypeVar, overload
from unittest.mock import patch

from election import BadStoreURL, StoreUnavailable
from election.runtime.overrides import override_machine
from election.testing import FaultyRegister, FaultyStore
from politics.runtime import run as runs
from politics.runtime.daemon import Daemon
from politics.scheduling.scheduler import Scheduler
from politics.sharding.shard_worker import ShardWorker
from politics.sharing.run import SharedRun
from politics.testing.loops import ClockLoop
from politics.testing.network import InProcessNetwork
from politics.testing.turns import TurnLock, TurnThread, WorkerClock
from politics.worker.token_worker import GroupWorker

D = TypeVar("D", bound=Daemon)
S = TypeVar("S", bound=Scheduler)


class WorkerStore(FaultyStore):
    """The store of a test. The leases of all workers are here, whatever URL a worker names.

    With `restart`, `flush` and `evict` it loses data, as memcached does.
    """

    def __init__(self, clock: WorkerClock) -> None:
        super().__init__(clock, hints=True)
        self._gone, self._cut = False, set[int]()

    def link(self) -> FaultyRegister:
        """Return one more client."""
        link = super().link()
        link.before = self._refuse
        return link

    def cut(self, *workers: Daemon) -> None:
        """Answer these workers no more. If you name none, answer nobody: the store is gone."""
        self._gone |= not workers
        self._cut |= set(map(id, workers))

    def heal(self) -> None:
        """Answer everybody again."""
        self._gone, self._cut = False, set()

    def _refuse(self, _method: str) -> None:
        """Raise `StoreUnavailable` if the worker that asks is cut off."""
        if self._gone or id(getattr(threading.current_thread(), "owner", None)) in self._cut:
            raise StoreUnavailable("the test has cut the link to the store")


class TwoWorkers:
    """Starts two copies of a worker, as if each ran on a machine of its own.

    Nothing runs before time passes. Then the first one is elected.
    """

    @overload
    def __call__(self, worker: S) -> tuple[S, S]: ...

    @overload
    def __call__(self, worker: Callable[..., D], *args: Any, **options: Any) -> tuple[D, D]: ...

    def __call__(self, worker: Any, *args: Any, **options: Any) -> tuple[Any, Any]:
        """Start two workers, and return them.

        Args:
            worker: your class, or a function that makes a worker, or a `Scheduler`, which is copied.
            args: passed to the class or function.
            options: passed to it, too.

        Raises:
            TypeError: `worker` is a worker and not a class, so it cannot be made twice.
        """
        if isinstance(worker, Daemon) and not isinstance(worker, Scheduler):
            raise TypeError(f"two_workers makes the workers: pass it {type(worker).__name__}, and not one of these")
        make = functools.partial(copy.copy, worker) if isinstance(worker, Scheduler) else worker
        pair = make(*args, **options), make(*args, **options)
        for each in pair:
            each.start()
        return pair


class RehearsalMachine:
    """The machine of all workers of a test: see `election.runtime.overrides.FakeMachine`."""

    def __init__(self, clock: WorkerClock, store: WorkerStore) -> None:
        self._clock, self._store = clock, store
        self.now, self.wait, self.time_ns = clock.now, clock.wait, clock.time_ns

    def thread(self, work: Callable[[], object], name: str) -> TurnThread:
        """Return a thread that runs while the test lets time pass."""
        return TurnThread(self._clock, target=work, name=name, daemon=True)

    def lock(self) -> TurnLock:
        """Return a lock for such threads."""
        return TurnLock(self._clock)

    def event_loop(self) -> ClockLoop:
        """Return an event loop that has the time of the test."""
        return ClockLoop(self._clock)

    def open_store(self, _url: str) -> FaultyRegister:
        """Return a client of the test's store."""
        return self._store.link()


class Rehearsal:
    """The clock, the store and the workers of one test.

    Within the `with` block, all workers of this process use `clock` and `store`, and none announces itself. At the end
    they are stopped. Threads that are older than the block still get the real clock and the real stores.
    """

    def __init__(self) -> None:
        self.clock = WorkerClock()
        self.store = WorkerStore(self.clock)
        self.two_workers = TwoWorkers()
        self._real = contextlib.ExitStack()
        self._old: set[threading.Thread] = set()

    def __enter__(self) -> Rehearsal:
        self._old = {*threading.enumerate()} - {threading.current_thread()}
        self._real.callback(random.setstate, random.getstate())
        random.seed(0)
        self._real.enter_context(override_machine(RehearsalMachine(self.clock, self.store), applies=self._applies))
        self._real.enter_context(
            patch.object(SharedRun, "network", staticmethod(functools.partial(InProcessNetwork, {}, self.clock)))
        )
        for kind in (GroupWorker, ShardWorker, Scheduler):
            self._real.enter_context(patch.object(kind, "_start_run", self._controlled(kind._start_run)))
        return self

    def __exit__(self, *_: object) -> None:
        with self._real:
            self.store.heal()
            self.clock.resume()
            begun = [run for run in runs.started_runs() if getattr(run.thread, "clock", None) is self.clock]
            runs.stop_runs(begun, "the test is over")
            self.clock.close()

    def _applies(self) -> bool:
        return threading.current_thread() not in self._old

    def _controlled(self, begin: Callable[..., Any]) -> Callable[..., Any]:
        """Return a replacement for the `_start_run` of a class of workers."""

        def controlled(worker: Any, *args: Any, **options: Any) -> Any:
            return self._begin(begin, worker, *args, **options) if self._applies() else begin(worker, *args, **options)

        return controlled

    def _begin(
        self, real: Callable[..., Any], worker: Any, work: Any, finished: Callable[[], None], foreground: bool = False
    ) -> Any:
        """Begin a worker's run if this test controls all that it needs.

        Raises:
            BadStoreURL: the worker has a real store, for example because it was made before the test.
            RuntimeError: it would wait for a signal.
        """
        if foreground:
            raise RuntimeError(f"{worker!r} would wait for a signal, which a test does not send: call start()")
        register = getattr(worker, "_register", getattr(worker, "_store", None))
        if register and not isinstance(register, str) and getattr(register, "store", None) is not self.store:
            raise BadStoreURL(f"{worker!r} has a real store: make it within the test, without a Register of your own")
        self.clock.starting, worker.announce = worker, False
        try:
            return real(worker, work, finished)
        finally:
            self.clock.starting = None
