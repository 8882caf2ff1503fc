"""`items`: a loop over the items of a feed."""

from __future__ import annotations

import inspect
import logging
import threading
from collections.abc import Iterator
from typing import Any, Self, Unpack

from discovery.errors import CannotTravel
from discovery.remote.client import Client
from election import Candidate, ElectionError, LeasePolicy, NotElected
from election.clock import SystemClock
from election.record import State, check_name
from election.rules import View
from election.runtime.forks import fork_detector
from election.stores import address_of
from politics.leading.leader_loop import OPTIONS, Options
from politics.leading.lease_server import address_in
from politics.runtime.user_code import close_stale_django_connections
from politics.settings import find_store
from politics.sharing.agenda import COORDINATOR_KEY
from politics.sharing.assignment_table import ItemOutcome
from politics.sharing.connections import RemoteConnection
from politics.sharing.consumer import Connection, Consumer, Notice
from politics.sharing.feeds.attempts import shortened, told
from politics.sharing.feeds.encoding import opened, pack
from politics.sharing.feeds.feed import Feed
from politics.sharing.feeds.local_connection import NearConnection
from politics.sharing.feeds.loop_exit import error_in, unowned
from politics.sharing.feeds.state import FeedState
from politics.sharing.item_term import ItemTerm

log = logging.getLogger("politics")

MOST = 512
"""Items that a loop takes at a time, at most."""
PATIENCE = 10
"""Polls for which a new loop waits for a corrected program, if the feed has stopped at an item that cannot travel."""


class Items:
    """What `items` returns: iterate it. One loop works on one item at a time.

    A block `with letters:` inside the loop keeps an error to the present item: it is logged, the item has failed, and
    the loop goes on.
    """

    def __init__(self, name: str, options: Options, feed: Feed | None = None) -> None:
        self._name, self._options, self._feed = name, options, feed
        self._policy = LeasePolicy(ttl=options.get("lease_ttl", 10.0))
        self._item: ItemTerm | None = None

    def __iter__(self) -> Iterator[Any]:
        """Yield items until all are done. If you leave the loop early, somebody else gets the present item."""
        if self._feed and not self._feed.begun:
            raise RuntimeError(f"nobody feeds {self._name!r}: write `with feed(…) as offered:` around the loop")
        # Each loop has a worker of its own, which ends with the loop, even if this object lives on.
        work, before = ItemWorker(self._name, self._policy, self._options, self._feed), unowned()
        try:
            work.begin()
            while item := work.consumer.take():
                self._item = item
                yield opened(item.assignment.data or "null")
                self.done()
            if work.error:
                raise work.error
        except GeneratorExit:
            frame = inspect.currentframe()
            if error := error_in(frame and frame.f_back, before):
                self._fail(error)
            raise
        finally:
            if self._item and not self._item.outcome:
                self._item.outcome = ItemOutcome.INTERRUPTED
            self._item = None
            work.close()

    def __enter__(self) -> Self:
        self._present()
        return self

    def __exit__(self, kind: object, exc: BaseException | None, trace: object) -> bool:
        if not isinstance(exc, Exception):
            return False  # Ctrl-C, say, or no error
        log.error("%s: the work on an item has failed", self._name, exc_info=exc)
        self._fail(told(exc))
        close_stale_django_connections(shared=True)  # otherwise the next item may fail for the same reason
        return True

    def done(self, result: Any = None) -> None:
        """Say that the present item is done, and send its result.

        Without this call the item is done when the loop asks for the next one. So you need it only for a result, and
        before a `break`.

        Args:
            result: what the `reduce` of the feed gets; None: there is no result.

        Raises:
            CannotTravel: the result is neither plain data nor a dataclass.
            RuntimeError: this is not called in the loop.
        """
        item = self._present()
        if item.outcome is None:
            item.result = None if result is None else pack(result)
            item.outcome = ItemOutcome.DONE

    def _present(self) -> ItemTerm:
        if self._item is None:
            raise RuntimeError("there is no item: call done() inside the loop")
        return self._item

    def _fail(self, error: str) -> None:
        """Say that the present item has failed, unless it is done."""
        if self._item and self._item.outcome is None:
            self._item.outcome, self._item.result = ItemOutcome.FAILED, shortened(error)


class ItemWorker:
    """What one loop needs: a consumer, a thread that keeps its session, and one that looks for the feeder."""

    def __init__(self, name: str, policy: LeasePolicy, options: Options, feed: Feed | None) -> None:
        self._name, self._policy, self._clock, self._feed = name, policy, SystemClock(), feed
        self._store = options.get("store")
        self._register = find_store(self._store, options.get("servers"))
        self._candidate = Candidate(self._register, name, policy, on_event=options.get("on_event"))
        self._client = Client(connect_timeout=policy.renew_every)
        self._stop = threading.Event()
        self.consumer = Consumer(name, self._connect, policy, self._clock, most=MOST, once=True)
        self.error: Exception | None = None
        """Why the loop ends, if not all items are done."""
        self._forked = fork_detector()
        self._begun, self._warned = self._clock.now(), False
        self._first_fence = 0  # of the feeder that was there when we began

    def begin(self) -> None:
        """Start the threads. After this, `close` must be called, whatever happens."""
        for work in (self._keep, self._watch):
            threading.Thread(target=work, name=f"politics-{self._name}-items", daemon=True).start()

    def close(self) -> None:
        """Report what is done, and give back what is not."""
        if self._forked():
            return  # the items are those of the parent process, which goes on
        self.consumer.ask_to_stop("the loop has ended")
        self.consumer.take()
        self.consumer.close()
        self._stop.set()
        self._candidate.nudge()

    def _connect(self, notice: Notice) -> Connection:
        if self._feed and self._feed.reaches(notice.address):
            return NearConnection(self._feed.coordinator, self._clock, self._policy)
        return RemoteConnection(self._client, notice.address, self._clock, self._policy)

    def _keep(self) -> None:
        """Keep our session. Nothing uses the network after this."""
        self.consumer.keep()
        self._client.close()

    def _watch(self) -> None:
        """Read the record until the feed is over.

        This is a campaign that never wants to lead. `Candidate.observe` would not do, since it reports only leaders. If
        a feed began and ended between two looks, we would wait for ever.
        """
        try:
            self._candidate.campaign(plan=self._look, stop=self._stop)
        except NotElected:
            pass
        except ElectionError as exc:
            self.error = exc
            self.consumer.close()
        finally:
            if self._register is not self._store:  # otherwise it is the caller's, and may have other users
                self._register.close()

    def _look(self, view: View) -> None:
        """Take note of what the record says, at each look. Returning None means that we do not want to lead."""
        state, record, waited = FeedState.of(view.record), view.record, self._clock.now() - self._begun
        fence = record.fence if record else 0
        self._first_fence = self._first_fence or fence
        if state.over is True:
            self.consumer.close()
        elif state.over and (fence != self._first_fence or waited > PATIENCE * self._policy.poll):
            self.error = CannotTravel(f"{self._name}: {state.over}")
            self.consumer.close()
        elif record and record.state is State.HELD and (address := address_in(record.note, COORDINATOR_KEY)):
            self.consumer.hear(Notice(address, fence, 0))
            self._warned = True
        elif waited > 1.5 * self._policy.ttl and not self._warned and not self._feed:
            self._warned = True
            where = f" in the store {store}" if (store := address_of(self._register)) else ""
            log.warning("%s: waiting for somebody who feeds it%s: `with feed(%r, …):`", self._name, where, self._name)


def items(feed: str | Feed, **options: Unpack[Options]) -> Items:
    """Work on the items of a feed: `for chunk in items("clicks"): count(chunk)`.

    Each item is given to one worker. It is done when the loop asks for the next one, or after `done()`. It is given to
    somebody else if this process dies, if the body of the loop raises, and if you leave the loop early. So an item may
    be begun twice, and none is lost. The loop ends when all items of the feed are done, in all processes.

    A quick worker is given several items at a time. If the feeder dies, you keep what you have, and the next feeder
    learns of it.

    Args:
        feed: the name of the feed; or, where this process offers to feed too, what `feed` has returned.
        options: `store`, `servers`, `lease_ttl`, `on_event`, the same as for `feed`; see `Options`.

    Raises:
        BadPolicy, BadStoreURL: a value that cannot work; the message names it.
        StoreUnusable: raised in the loop: the store cannot be used, and waiting would not help.
        CannotTravel: raised in the loop: the next item is not plain data. Correct the program that feeds, and start it
            again: the feed goes on from there.
    """
    offered = feed if isinstance(feed, Feed) else None
    if isinstance(feed, Feed):
        options, feed = {**feed.options, **options}, feed.name
    if unknown := options.keys() - set(OPTIONS):
        raise TypeError(f"there is no option {', '.join(sorted(unknown))}: there are {', '.join(OPTIONS)}")
    return Items(check_name(feed), options, offered)
