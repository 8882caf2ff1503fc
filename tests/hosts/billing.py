"""Three hosts bill 2,000 rows of a Django table in one run, through deployments and faults, with the default lease.

    python -m tests.hosts.billing FOLDER STORE [OLD_PACKAGES]

It must be started by `network.inside`, and prints a `Story` as JSON. With the path of an older release's packages, the
third host runs that release until the last event.
"""

import contextlib
import json
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests.hosts.store_network import start_store_network
from tests.support.waiting import until

HOSTS = ("host1", "host2", "host3")
OLD_HOST = HOSTS[-1]
APP = Path(__file__).with_name("billing_app.py")
CUSTOMERS = 2000
OUTAGE_SECONDS = 15
BILLS_BETWEEN_EVENTS = 50
WAIT_SECONDS = 240
"""Enough for a busy host to start Django and wait out a lease, or to bill the whole table."""


class Bill(NamedTuple):
    """One row that the job has written."""

    customer: int
    host: str
    version: str
    fence: int
    at: float


class Story(NamedTuple):
    """All bills in order, and the name of each event with the number of bills before it."""

    bills: list[Bill]
    events: list[tuple[str, int]]


class Shop:
    """A store and three hosts, which share the application's database. Each event is a method."""

    def __init__(self, folder: Path, store: str, old_packages: str) -> None:
        self._folder = folder
        self._old_packages = old_packages
        self._network, self._server, self._url = start_store_network(store, HOSTS, folder)
        subprocess.run([sys.executable, "-P", APP, "create"], cwd=folder, check=True)
        self._processes = {name: self._start(name) for name in HOSTS}

    def _start(self, name: str) -> subprocess.Popen[bytes]:
        environment = os.environ | {"HOST": name, "POLITICS_STORE": self._url}
        if name == OLD_HOST and self._old_packages:
            environment["PYTHONPATH"] = self._old_packages
        command = [*self._network.hosts[name].within, sys.executable, "-P", APP]
        return subprocess.Popen(command, cwd=self._folder, env=environment)

    def _query(self, sql: str, *values: object) -> list[tuple]:
        with contextlib.closing(sqlite3.connect(self._folder / "shop.db", autocommit=True)) as database:
            return database.execute(sql, values).fetchall()

    def bills(self, after: int = 0) -> list[Bill]:
        rows = self._query(
            "SELECT customer_id, host, version, fence, at FROM shop_bill WHERE id > ? ORDER BY id", after
        )
        return [Bill(*row) for row in rows]

    def wait_for_bills(self, matches: Callable[[Bill], bool] = lambda _bill: True) -> Bill:
        """Wait for some more bills that match, and return the last."""
        known = len(self.bills())
        until(lambda: sum(map(matches, self.bills(known))) >= BILLS_BETWEEN_EVENTS, "more bills", WAIT_SECONDS)
        return self.bills(known)[-1]

    def wait_for_last_customer(self) -> None:
        until(
            lambda: self._query("SELECT 1 FROM shop_bill WHERE customer_id = ?", CUSTOMERS),
            "the last bill",
            WAIT_SECONDS,
        )

    def _replace(self, name: str, number: signal.Signals) -> None:
        self._processes[name].send_signal(number)
        until(lambda: self._processes[name].poll() is not None, "the worker to exit")
        self._processes[name] = self._start(name)

    def deployment(self, _last: Bill) -> None:
        for name in HOSTS:
            self._replace(name, signal.SIGTERM)
            self.wait_for_bills()

    def kill(self, last: Bill) -> None:
        self._replace(last.host, signal.SIGKILL)

    def cut(self, last: Bill) -> None:
        wires = [self._network.wire(last.host, "store"), self._network.wire("store", last.host)]
        for wire in wires:
            wire.cut = True
        self.wait_for_bills(lambda bill: bill.host != last.host)
        for wire in wires:
            wire.cut = False

    def outage(self, _last: Bill) -> None:
        self._server.stop()
        time.sleep(OUTAGE_SECONDS)
        self._server.start()

    def rollback(self, _last: Bill) -> None:
        """Leave the job to the older release for a while."""
        others = [name for name in HOSTS if name != OLD_HOST]
        for name in others:
            self._processes[name].terminate()
        self.wait_for_bills(lambda bill: bill.host == OLD_HOST)
        for name in others:
            self._replace(name, signal.SIGTERM)

    def upgrade(self, _last: Bill) -> None:
        self._old_packages = ""
        self._replace(OLD_HOST, signal.SIGTERM)

    def error(self, last: Bill) -> None:
        self._query("UPDATE shop_customer SET has_bad_card = 1 WHERE id = ?", last.customer + BILLS_BETWEEN_EVENTS * 2)
        until(lambda: not self._query("SELECT 1 FROM shop_customer WHERE has_bad_card"), "the item to raise")


def play(folder: str, store: str, old_packages: str = "") -> Story:
    """Play the story. Its processes end with this one."""
    shop = Shop(Path(folder), store, old_packages)
    plan = ["deployment", "kill", "outage", "error", "cut", "deployment"]
    if old_packages:
        plan = [plan[0], "rollback", *plan[1:], "upgrade"]
    events = []
    for event in plan:
        last = shop.wait_for_bills()
        events.append((event, len(shop.bills())))
        getattr(shop, event)(last)
    shop.wait_for_last_customer()
    return Story(shop.bills(), events)


if __name__ == "__main__":
    print(json.dumps(play(*sys.argv[1:])))
