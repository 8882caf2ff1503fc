"""The services that this process has heard of. A lookup reads them here, and asks nobody.

An offer is in the view until one of these happens:

- Its provider was not heard for three heartbeats, because it was killed, say. `discovery/beacon/cache.py` decides this,
  and for a ring `ring_transport.py`.
- Its provider withdraws it.
- A call to its provider fails, see `Finder.lost`.
"""

from __future__ import annotations

import difflib
import heapq
import logging
import random
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Literal, NamedTuple

from discovery.errors import BadTemplate, RequestCanceled, RequestExpired, ServiceNotFound, ServiceOnLoan
from discovery.registry.offer import Offer, Service
from discovery.tuples.entry import seconds_or_forever
from discovery.tuples.stream import BoundedStream
from discovery.tuples.template import Fields, Template
from election.durations import Duration

log = logging.getLogger("discovery")
PENDING = 10_000
"""The most changes that wait in a watch. If there are more, the oldest are dropped."""

SIMILAR = 50
"""The most names that are compared in detail with one that was not found: those with the most common pairs of letters.
"""

Wanted = tuple[str | None, str]
"""The app (None: any) and the name of the service that a lookup is for."""
ChangeKind = Literal["added", "changed", "removed"]


class ServiceChange(NamedTuple):
    """A change of a service. It is `changed` when somebody borrows it, and when it is given back.

    Other processes may hear only one change or none of a loan that ends within milliseconds, because changes are sent
    together.

    `missed` says how many changes before this one were dropped, because you fetched too slowly.
    """

    kind: ChangeKind
    service: Service
    on_loan: bool
    missed: int = 0


class Watch(BoundedStream[ServiceChange]):
    """The changes of services that match a template. It begins with an `added` for each service that is known already.

    `BoundedStream` says how to fetch them, and what happens if you do not. If the template raises, the watch ends.
    """

    def __init__(self, template: Fields, drop: Callable[[Watch], object]) -> None:
        super().__init__(PENDING)
        self._template, self._drop = Template(template), drop

    def close(self) -> None:
        """End the watch. You can still fetch the changes that wait. After that, `get` raises `RequestCanceled`."""
        self.end()
        self._drop(self)

    def tell(self, change: ServiceChange) -> None:
        """Add a change, if the service matches."""
        if self._template.matches(change.service):
            self.put(change)

    def __repr__(self) -> str:
        return f"<Watch of {self._template.pattern!r}, {'closed' if self.closed else 'open'}>"


class _Providers:
    """Offers by app and name, and by name alone.

    The tuples in the dictionary are replaced and never changed, so a lookup needs no lock. It takes 2 µs; in a tuple
    space it would take 13.
    """

    def __init__(self) -> None:
        self._found: dict[Wanted, tuple[Offer, ...]] = {}
        self._turns: dict[Wanted, Iterator[int]] = {}

    def get(self, wanted: Wanted) -> tuple[Offer, ...]:
        return self._found.get(wanted, ())

    def next_turn(self, wanted: Wanted) -> int:
        """Advance the round-robin counter of one name."""
        turns = self._turns.get(wanted)
        return next(turns) if turns else 0

    def replace(self, old: Offer | None, new: Offer | None) -> None:
        """Remove `old` and add `new`. The lock of the view is held."""
        for offer in filter(None, (old, new)):
            for wanted in ((offer.service.app, offer.service.service), (None, offer.service.service)):
                kept = tuple(other for other in self.get(wanted) if other is not old)
                if offer is new:
                    kept += (offer,)
                if kept:
                    if wanted not in self._turns:  # a random start spreads processes that look up only once
                        self._turns[wanted] = count(random.randrange(1 << 16))
                    self._found[wanted] = kept
                else:
                    self._found.pop(wanted, None)
                    self._turns.pop(wanted, None)


class ServiceView:
    """All offers that are known. You can use it from any thread."""

    def __init__(self) -> None:
        self._offers: dict[str, Offer] = {}
        self._all, self._free = _Providers(), _Providers()  # `_free`: those that are not on loan
        self._certain: set[str] = set()  # the names of offers whose last change certainly came from their owner
        self._counts: Counter[tuple[str, int] | str | None] = Counter()  # the offers of each server, and of each app
        self._watches: list[Watch] = []
        self._news: deque[tuple[list[Watch], ServiceChange]] = deque()  # changes that watches do not have yet
        self._telling = False  # whether a thread passes them on now
        self._closed = False
        self._lock = threading.Lock()
        self._freed = threading.Condition(self._lock)

    def put(self, offer: Offer, certain: bool = False) -> None:
        """Add or replace an offer that was announced.

        The last announcement is believed, and not the one with the highest revision. So a forged announcement is
        believed only until the owner's next one. With the highest revision a forged one could be believed for ever, and
        the owner's heartbeats would keep it alive. A limit to how far a revision may jump would not help, since a small
        jump is enough.

        A change is `certain` if the owner has signed it, or has told us in a call. An older revision does not undo it:
        the announcement may have been under way, or a stranger may have repeated it.
        """
        self._take(offer, certain)

    def correct(self, offer: Offer) -> None:
        """Replace an offer by the one that its owner has told us in a call.

        An offer that is not in the view is not added: if its owner is not heard, nobody would notice its end.
        """
        self._take(offer, certain=True, only_known=True)

    def _take(self, offer: Offer, certain: bool, only_known: bool = False) -> None:
        with self._lock:
            known = self._offers.get(offer.name)
            late = known is not None and offer.has_owner(known) and offer.revision < known.revision
            if offer == known or (late and (certain or offer.name in self._certain)) or (only_known and known is None):
                return
            (self._certain.add if certain else self._certain.discard)(offer.name)
            self._offers[offer.name] = offer
            self._note(known, offer)
            self._news.append((self._watches, ServiceChange("changed" if known else "added", *_state(offer))))
        self._tell()

    def drop(self, name: str) -> Offer | None:
        """Remove an offer, and return it; None if it is not known."""
        with self._lock:
            offer = self._offers.pop(name, None)
            self._certain.discard(name)
            if offer is not None:
                self._note(offer, None)
                self._news.append((self._watches, ServiceChange("removed", *_state(offer))))
        self._tell()
        return offer

    def pick(self, wanted: Wanted, timeout: Duration | None) -> Service:
        """Return a service that is not on loan; if there are several, each in turn. Wait up to `timeout` seconds.

        Raises:
            RequestExpired: there was none in time.
            RequestCanceled: the view was closed.
        """
        found = self._free.get(wanted)
        if not found:
            seconds = min(seconds_or_forever(timeout), threading.TIMEOUT_MAX)
            with self._freed:
                self._freed.wait_for(lambda: self._closed or self._free.get(wanted), seconds)
                found = self._free.get(wanted)
            if not found:
                raise RequestCanceled("the registry was closed") if self._closed else RequestExpired(f"no {wanted}")
        return found[self._free.next_turn(wanted) % len(found)].service

    def get(self, name: str) -> Offer | None:
        """Return the offer with that name of its announcement; None if it is not known."""
        return self._offers.get(name)

    def providers(self, wanted: Wanted) -> tuple[Offer, ...]:
        """Return all offers of that name, including those on loan."""
        return self._all.get(wanted)

    def hears(self, server: tuple[str, int]) -> bool:
        """Return whether any offer of the server with that host and port is known."""
        return server in self._counts

    def count(self, app: str) -> int:
        """Return how many offers of an app are known."""
        return self._counts[app]

    def offers(self, template: Fields = (None, None, None, None)) -> list[Offer]:
        """Return all offers that match, including those on loan."""
        wanted = Template(template)
        with self._lock:
            offers = list(self._offers.values())
        return [offer for offer in offers if wanted.matches(offer.service)]

    def watch(self, template: Fields) -> Watch:
        """Return a watch of the services that match."""
        watch = Watch(template, self._unwatch)
        with self._lock:
            self._news.extend(([watch], ServiceChange("added", *_state(offer))) for offer in self._offers.values())
            if self._closed:
                watch.end()
            else:
                self._watches = [*self._watches, watch]
        self._tell()
        return watch

    def close(self) -> None:
        """End all watches and all lookups that wait."""
        with self._lock:
            self._closed = True
            watches, self._watches = self._watches, []
            self._freed.notify_all()
        for watch in watches:
            watch.end()

    def missing(self, wanted: Wanted, asked: str, where: str) -> ServiceNotFound:
        """Return the error for a lookup that found nothing."""
        if self.providers(wanted):
            return ServiceOnLoan(f"{asked} is on loan")
        offers = self.offers()
        known = {(offer.service.app, offer.service.service) for offer in offers}
        app, service = wanted
        if app is None:
            near = _similar(service, {name for _, name in known})
        else:
            near = [f"distributed://{text}" for text in _similar(f"{app}/{service}", {"/".join(one) for one in known})]
        hint = f"; did you mean {' or '.join(near)}?" if near else ""
        return ServiceNotFound(f"no {asked} among the {len(known)} services that are known from {where}{hint}")

    def _note(self, old: Offer | None, new: Offer | None) -> None:
        """Remove `old` from the indexes, and add `new`. The lock is held."""
        self._all.replace(old, new)
        for offer, change in ((old, -1), (new, 1)):
            for whose in (offer.server, offer.service.app) if offer else ():
                self._counts[whose] += change
                if not self._counts[whose]:
                    del self._counts[whose]
        free = new if new is not None and not new.on_loan else None
        self._free.replace(old, free)
        if free is not None:
            self._freed.notify_all()

    def _unwatch(self, watch: Watch) -> None:
        with self._lock:
            self._watches = [other for other in self._watches if other is not watch]

    def _tell(self) -> None:
        """Pass new changes on to the watches.

        No lock is held, because the template of a watch may have code of its user, who may call the registry there.
        Only one thread does this at a time, so that each watch gets the changes in their order.
        """
        mine = False
        while True:
            with self._lock:
                if (self._telling and not mine) or not self._news:
                    self._telling = self._telling and not mine
                    return
                self._telling = mine = True
                watches, change = self._news.popleft()
            try:
                for watch in watches:
                    self._tell_one(watch, change)
            except BaseException:  # Ctrl-C in a user's `matches`
                with self._lock:
                    self._telling = False
                raise

    def _tell_one(self, watch: Watch, change: ServiceChange) -> None:
        try:
            if not watch.closed:
                watch.tell(change)
        except BadTemplate as exc:  # only this watch ends, and the others get the change
            log.warning("%r is closed: %s", watch, exc)
            watch.close()


def _state(offer: Offer) -> tuple[Service, bool]:
    return offer.service, offer.on_loan


def _similar(asked: str, names: Iterable[str]) -> list[str]:
    """Return at most three names that may have been meant. The time is linear in the number of names."""
    asked, small = asked.casefold(), {name: name.casefold() for name in sorted(names)}
    pairs = {asked[i : i + 2] for i in range(len(asked) - 1)}
    nearest = heapq.nlargest(SIMILAR, small, key=lambda name: sum(pair in small[name] for pair in pairs))
    known = dict.fromkeys(small[name] for name in nearest)
    found = difflib.get_close_matches(asked, known, 3, 0.6) or difflib.get_close_matches(asked, known, 3, 0.4)
    return [name for each in found for name in nearest if small[name] == each][:3]
