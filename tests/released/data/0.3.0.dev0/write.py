"""Write the formats that are new in this release. The previous release's `write.py` runs first, on the same code.

Leases in PostgreSQL, Redis, etcd, ZooKeeper and a memcached quorum have no stored sample. The released code writes
them during tests/contract/test_released.py.
"""

import contextlib
import json
import math
import os
import socket
import sqlite3
import subprocess
import sys
from datetime import date
from decimal import Decimal
from pathlib import Path
from urllib.parse import unquote

socket.gethostname = lambda: "app1"  # keep the real host name out of the samples

from pymemcache.client import Client  # noqa: E402
from tests.memcached import Memcached  # noqa: E402
from tests.mysql_server import MySQLServer  # noqa: E402
from tests.waiting import until  # noqa: E402

from discovery import Registry  # noqa: E402
from discovery.board.cells import read_sheet  # noqa: E402
from election import Candidate, LeasePolicy, open_register  # noqa: E402
from politics import TokenWorker, feed, items, rows  # noqa: E402
from politics.jobs import Queue  # noqa: E402

STORE = "sqlite:///leases.db"
FEED = {"store": STORE, "lease_ttl": 0.5}


def write_leases(url):
    """Leave one lease released and one held."""
    with contextlib.closing(open_register(url)) as register:
        for name in ("released", "held"):
            candidate = Candidate(register, name, LeasePolicy(ttl=0.5), renew_with=lambda *_: None)
            term = candidate.campaign(60, plan=lambda _view: {"kept": "note"})
            if name == "released":
                term.resign()


def write_jobs(url):
    """Leave a finished job, a dead one, and a waiting one with values that JSON lacks."""
    with Queue(url, "invoices", retries=0, keep=math.inf) as queue:
        queue.put("done")
        with queue.claim() as job:
            job.complete({"sent": True})
        queue.put("dead")
        with queue.claim():
            raise ValueError("no such address")
        queue.put({"due": date(2030, 1, 2), "total": Decimal("9.99")}, key="Ann")


def sqlite_jobs():
    write_jobs("sqlite:///invoices.db")


def dump_tables(server, path):
    """Dump a MySQL database, one statement per line."""
    server.sql("UPDATE politics_cells SET data = REPLACE(data, @@hostname, 'db1') WHERE name = ''")
    with server.connection() as connection, open(path, "w") as dump:
        for (table,) in server.sql("SHOW TABLES"):
            print(*server.sql(f"SHOW CREATE TABLE {table}")[0][1].split(), end=";\n", file=dump)
            described = server.sql(f"SHOW COLUMNS FROM {table}")
            columns = ", ".join(f"`{column[0]}`" for column in described if "GENERATED" not in column[-1])
            for row in server.sql(f"SELECT {columns} FROM {table}"):
                values = (f"x'{each.hex()}'" if isinstance(each, bytes) else connection.escape(each) for each in row)
                print(f"INSERT INTO {table} ({columns}) VALUES ({', '.join(values)});", file=dump)


class Prices:
    def of(self, _article):
        return 1


def mysql():
    """Dump leases, jobs, and the announcements of a running worker and a service."""
    os.environ["POLITICS_HEARTBEAT"] = "0.5"
    with MySQLServer() as server:
        write_leases(server.url)
        write_jobs(server.url)
        worker = TokenWorker(group="announced", store=server.url)
        worker.start(lambda _term: None)
        with Registry("shop", store=server.url, heartbeat=0.5) as registry:
            registry.register("Prices", Prices())
            until(lambda: announcements(server) == 2, "two announcements")
            dump_tables(server, "mysql.sql")
        worker.stop()


def announcements(server):
    sheets = server.sql("SELECT data FROM politics_cells WHERE name LIKE 'board\t_%'")
    return sum(len(read_sheet(data).notices) for (data,) in sheets)


class WithFlags:
    """A pymemcache deserializer that keeps the item's flags, which hold the server epoch."""

    def serialize(self, _key, value):
        return value, 0

    def deserialize(self, _key, value, flags):
        return {"flags": flags, "data": value.decode()}


def memcached():
    """Dump the leases, the server identity and the name index."""
    with Memcached() as server, contextlib.closing(Client(server.address, serde=WithFlags())) as client:
        write_leases(server.url)
        listing = client.raw_command("lru_crawler metadump hash", "END\r\n").decode()
        keys = sorted(unquote(line.split()[0].removeprefix("key=")) for line in listing.splitlines())
        found = {key: client.get(key) for key in keys if not key.startswith("one-server-")}
    Path("memcached.json").write_text(json.dumps(found, indent=1) + "\n")


def dead_letter():
    """Finish a feed whose item 3 is dead-lettered."""
    incomplete = getattr(sys.modules["politics"], "FeedIncomplete", ())  # raised since 2.0.0
    with contextlib.suppress(incomplete), feed("numbers", lambda: range(5), attempts=1, **FEED) as offered:
        numbers = items(offered)
        for number in numbers:
            with numbers:
                assert number != 3, "no such customer"


def query():
    """Interrupt a feed of ten rows after four."""
    with contextlib.closing(sqlite3.connect("orders.db")) as connection, connection:
        connection.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
        connection.executemany("INSERT INTO orders VALUES (?)", [(number,) for number in range(1, 11)])
    source = rows(lambda: sqlite3.connect("orders.db"), "SELECT id FROM orders WHERE id > ? ORDER BY id LIMIT ?", 2)
    with feed("orders", source, **FEED):
        orders = items("orders", **FEED)
        for batch in orders:
            orders.done()
            if batch[-1][0] == 4:
                break


STEPS = {step.__name__: step for step in (sqlite_jobs, mysql, memcached, dead_letter, query)}

if __name__ == "__main__":
    if sys.argv[1:]:
        STEPS[sys.argv[1]]()
    else:
        for name in STEPS:  # read from stdin, so that stored tracebacks contain no path
            subprocess.run([sys.executable, "-", name], input=Path("write.py").read_bytes(), check=True)
        with contextlib.closing(sqlite3.connect("leases.db")) as connection:  # checkpoint the write-ahead log
            connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
