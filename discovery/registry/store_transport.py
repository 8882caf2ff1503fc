"""The transport of offers through the store that keeps the leases. `discovery/board` says how they are kept there."""

from __future__ import annotations

from discovery.addresses import store_hosts
from discovery.beacon import checked_period, pack
from discovery.board import Board, Voice, join
from discovery.registry.offer import ANNOUNCEMENT_KIND
from discovery.registry.transport import Heard, Properties, is_for_others
from election.register import Register
from election.stores import address_of, open_register

WAIT = 2.0
"""Seconds for which a registry waits for the store at most: when it starts, when it takes a name, and when it ends."""


class StoreTransport:
    """Offers on a board in a store.

    Args:
        store: its URL, or a `Register`, which is not closed at the end.
    """

    heard = 0  # a store answers at once, however many offers it has

    def __init__(self, store: str | Register, heard: Heard, heartbeat: float) -> None:
        register = open_register(store) if isinstance(store, str) else store
        self._address = address_of(register)
        self.hosts = store_hosts(self._address)
        self._offers: dict[str, Properties] = {}  # replaced and never changed, since the thread of the board reads it
        self._voice = Voice(ANNOUNCEMENT_KIND, register, lambda: self._offers, heard, closes=isinstance(store, str))
        self._period = checked_period(heartbeat)
        self._board: Board | None = None

    @property
    def where(self) -> str:
        away = self._board and self._board.trouble
        return f"the store {self._address or repr(self._voice.store)}{', which does not answer' if away else ''}"

    def start(self) -> None:
        self._board = join(self._voice, self._period)
        self._board.settle(WAIT)  # so that the first lookup knows what is there

    def settle(self) -> None:
        self._started.settle(WAIT)

    def publish(self, name: str, properties: Properties) -> None:
        pack(properties)  # refuse whatever is too long for multicast, so that you can change to that
        offers = {**self._offers, name: dict(properties)}
        if not is_for_others(properties, self.hosts):
            del offers[name]
        self._started.check(self._voice, offers)  # refuse one offer too many here, where somebody hears of it
        self._offers = offers
        self._started.change()

    def withdraw(self, name: str) -> None:
        self._offers = {other: properties for other, properties in self._offers.items() if other != name}
        self._started.change()

    def suspect(self, name: str) -> None:
        self._started.suspect(self._voice, name)

    def close(self) -> None:
        self._started.leave(self._voice, WAIT)

    @property
    def _started(self) -> Board:
        assert self._board, "a registry starts its transport first"
        return self._board
