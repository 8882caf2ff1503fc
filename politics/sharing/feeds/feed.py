"""`feed`: the process that is elected reads a source, and all processes work on its items."""

from __future__ import annotations

import contextlib
import dataclasses
import encodings.idna  # noqa: F401 - see `Feed`
import functools
import logging
import random
import shlex
import sys
import threading
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any, NoReturn, Self, Unpack

from discovery.addresses import store_hosts
from discovery.errors import CannotTravel
from election import BadPolicy, LeaseTerm
from election.clock import SystemClock
from election.record import State
from election.rules import View
from election.runtime.forks import fork_detector
from election.stores import address_of
from election.term import Note
from politics.leading import Options, Standing
from politics.runtime.run import stop_runs
from politics.runtime.validation import signature
from politics.settings import find_store
from politics.sharing.connections import Network
from politics.sharing.coordinator import Endpoint
from politics.sharing.feeds.attempts import ATTEMPTS
from politics.sharing.feeds.coordinator import FeedCoordinator
from politics.sharing.feeds.failure_store import FailureStore
from politics.sharing.feeds.iterables import as_source
from politics.sharing.feeds.progress_line import is_seen, showing
from politics.sharing.feeds.sources import Source
from politics.sharing.feeds.state import FeedState
from politics.sharing.item_term import session_distrusted
from politics.worker.executor import write_metadata

log = logging.getLogger("politics")


class Feed:
    """What `feed` returns. It is a candidate while its `with` block runs, and feeds while it is elected.

    Processes may be forked in the block. One that is forked while a thread imports a module can never import it. So we
    have imported before what our threads need for the first connection to a store.
    """

    def __init__(
        self,
        name: str,
        source: Source,
        reduce: Callable[[Any], object],
        progress: bool,
        attempts: int,
        options: Options,
    ) -> None:
        self.name, self.options = name, options.copy()
        self._source, self._reduce, self._progress, self._attempts = source, reduce, progress, attempts
        self._clock, self._endpoint = SystemClock(), Endpoint()
        self._feeds = threading.Event()  # whether this process feeds now
        self._store = options.get("store")
        self._register = find_store(self._store, options.pop("servers", None))
        options["store"] = self._register
        self._standing = Standing(name, self._govern, plan=self._plan, **options)
        self._forked: Callable[[], bool] = lambda: True  # nobody is reached here before the block begins
        self._note: _Note | None = None
        self._known, self._failing = FeedState(), dict[str, float]()
        self._waits_silently = is_seen(progress)

    @property
    def begun(self) -> bool:
        """Whether the block has begun."""
        return self._standing.thread.ident is not None

    def __enter__(self) -> Self:
        if self.begun:
            raise RuntimeError("a feed is entered once: call feed() again")
        self._forked = fork_detector()
        self._network = Network(self._endpoint, self._clock, self._standing.policy)
        self._network.toward = store_hosts(address_of(self._register))
        self._standing.begin()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        stop_runs([self._standing], "the block was left")
        self._network.close()
        if self._register is not self._store:  # otherwise it is the caller's, and may have other users
            self._register.close()

    def reaches(self, address: str) -> bool:
        """Return whether this is the address of our own coordinator. Its machine may have moved."""
        return not self._forked() and address.rpartition("/")[2] == self._network.address.rpartition("/")[2]

    def coordinator(self, within: float) -> FeedCoordinator | None:
        """Return the coordinator once this process feeds, in so many seconds at most; None if it does not."""
        self._clock.wait(self._feeds, within)
        found = self._endpoint.coordinator
        return found if isinstance(found, FeedCoordinator) else None

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"a feed stays in its process: in another one call items({self.name!r}, …), with the same store"
        )

    def wait(self) -> None:
        """Wait until all items are done. A program that only feeds calls this in its block.

        Raises:
            CannotTravel: this process feeds, and the next item is not plain data.
            BaseException: another error has ended the election, such as a store that cannot be used.
        """
        self._standing.thread.join()
        if failure := self._standing.failure:
            raise failure

    # What follows is called on the thread that campaigns.

    def _plan(self, view: View) -> Note | None:
        """Return the metadata to campaign with, which says where we would go on; None if all items are done."""
        start = FeedState.of(view.record)
        gone = view.record is None or view.record.state is State.VACANT
        if gone and start.progress.count() < self._known.progress.count():
            start = self._known.after_loss()
        self._known = start
        if start.over is True:
            if self._note is None:
                text = "%s: all %d items were done before this process came%s. Feed others under another name"
                aside = f", but for {start.aside} that are set aside" if start.aside else ""
                log.warning(text, self._standing.group, start.progress.mark, aside)
            self._standing.ask_to_stop("all items are done")
            return None
        self._tell_wait(view)
        # If an item could not travel, the program may have been corrected since. So we try again.
        self._note = _Note(lambda: self._network.address, dataclasses.replace(start, over=False))
        return self._note

    def _tell_wait(self, view: View) -> None:
        """Say once on the terminal that nobody can feed yet, in a new store or after a crash."""
        now, policy = self._clock.now(), self._standing.policy
        is_new = view.record is not None and view.record.state is State.VACANT
        wait = view.free_at(policy) - now
        if self._waits_silently and wait > 1 and (is_new or now - view.since > 1.5 * policy.renew_every):
            self._waits_silently = False
            text = f"{self.name}: begins in {wait:.0f} s, since another process may still feed it"
            print(text, file=sys.stderr)

    def _govern(self, lead: LeaseTerm) -> None:
        """Feed until all items are done, or the lease is to be handed over."""
        note, policy = self._note, self._standing.policy
        assert note
        feeding = FeedCoordinator(
            lead,
            note.start,
            self._source,
            reduce=self._reduce,
            record=lambda: write_metadata(lead, note, "what is done", self._clock, random.random),
            clock=self._clock,
            timeout=session_distrusted(policy),
            near_timeout=policy.distrusted(policy.ttl),
            shelf=FailureStore(self._register, lead.name),
            attempts=self._attempts,
            failing=self._failing,
        )
        note.state = feeding.state
        self._endpoint.coordinator = feeding
        self._feeds.set()
        try:
            with showing(feeding, lead.name, self._progress):
                feeding.run()
        finally:
            self._feeds.clear()
            self._endpoint.coordinator = None
        if isinstance(feeding.error, CannotTravel):
            self._standing.failure = feeding.error
            self._standing.ask_to_stop(str(feeding.error))
            log.critical("%s: %s", lead.name, feeding.error, exc_info=feeding.error.__cause__)
        elif feeding.error:
            raise feeding.error
        elif (state := feeding.state()).over and state.aside:
            text = "%s: done, but for %d of %d items, which are set aside: `politics feeds list %s` shows why"
            log.warning(text, lead.name, state.aside, state.progress.mark, shlex.quote(lead.name))


class _Note:
    """The metadata in a feed's record: how far the last feeder was and, once we feed, how far we are."""

    def __init__(self, address: Callable[[], str], start: FeedState) -> None:
        self.start, self._address = start, address
        self.state: Callable[[], FeedState] = lambda: start

    def __call__(self, now: float) -> Mapping[str, Any]:
        return self.state().note(self._address())


@functools.cache
def _warn_of_results(name: str) -> None:
    log.warning("%s: results arrive, and nobody wants them: give feed() a `reduce`", name)


def feed(
    name: str,
    source: Any,
    *,
    reduce: Callable[[Any], object] | None = None,
    progress: bool = True,
    attempts: int = ATTEMPTS,
    **options: Unpack[Options],
) -> Feed:
    """Offer to feed all loops over `items(name)`, while the block runs: `with feed("clicks", lines("log")): …`.

    One of the processes that offer this is elected. It reads the source and assigns each item to one worker. If it ends
    or hangs, another one goes on where it was. So the source must give the items in the same order in each process. It
    may leave out those that are done. When all are done the feed is over, for good: feed others under another name.

    Args:
        name: of the feed, and of its lease; printable, at most 80 bytes.
        source: `lines(…)`, `rows(…)`, anything that can be iterated, a function that returns such a thing, or a
            `Source` of your own. Items are plain data and dataclasses, as for `discovery.remote`.
        reduce: called in the process that feeds with each result that a worker has sent (`Items.done`), one at a time,
            on several threads. It gets the result of each item at least once; twice only if the feeder was replaced
            before it could record that the item is done. If it raises, the item is assigned again.
        progress: show how far the feed is, if the standard error of the process that feeds is a terminal.
        attempts: how often an item is tried whose work fails, or kills its process. Then it is set aside: the feed goes
            on without it, and `politics feeds` shows it and can have it dealt again.
        options: `store`, `servers`, `lease_ttl`, `on_event`; see `Options`.

    Raises:
        TypeError: `source` is none of these.
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
    """
    if type(attempts) is not int or attempts < 1:
        raise BadPolicy(f"attempts must be a number from 1 on, not {attempts!r}")
    try:
        with contextlib.suppress(ValueError):  # some functions in C do not say what they take
            signature(reduce or _warn_of_results).bind(None)
    except TypeError as exc:
        raise BadPolicy(f"reduce is called with each result alone, as reduce(result): {exc}") from exc
    return Feed(name, as_source(source), reduce or (lambda _: _warn_of_results(name)), progress, attempts, options)
