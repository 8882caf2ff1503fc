"""Starts the servers, sends the requests, and aims each event of a story at a run."""

import contextlib
import http.client
import itertools
import random
import signal
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from psycopg import Connection

from tests.integration.politics.web_story.judge import SCHEMA, Broken, judge, last_steps
from tests.support.processes import ROOT, Process, free_port, run
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.waiting import SOON, until

STORY_ENDS = "the story reaches its end"
REQUEST_PAUSE_SECONDS = 0.1
RANDOM_EVENTS = 6


@dataclass(frozen=True)
class Event:
    """Faults that hit one run as it waits in a `coroutine` or a `thread`. One after `block` hits the blocked loop."""

    faults: list[str]
    place: str


FIXED_STORY = [
    Event(["cancel"], "thread"),
    Event(["SIGTERM"], "coroutine"),
    Event(["block"], "coroutine"),
    Event(["outage"], "coroutine"),
    Event(["SIGKILL"], "thread"),
]


def random_story(seed: int) -> list[Event]:
    chance = random.Random(seed)
    story = []
    for _ in range(RANDOM_EVENTS):
        faults = [chance.choice(["SIGTERM", "SIGKILL", "outage", "block", "cancel"])]
        if faults != ["block"] and chance.random() < 0.3:
            faults.insert(0, "block")
        story.append(Event(faults, chance.choice(["coroutine", "thread"])))
    return story


class Worker:
    """A uvicorn process. We restart it ourselves, because `--workers` can take long to notice that one has died."""

    def __init__(self, environment: dict[str, str]) -> None:
        self.port = free_port()
        self._environment = environment
        self.start()

    def start(self) -> None:
        command = [sys.executable, "-m", "uvicorn", f"{__package__}.app:app", "--app-dir", ROOT, "--no-access-log"]
        self.process = Process(*command, "--port", self.port, env=self._environment)

    def wait_for_exit(self) -> None:
        """Print its log, too."""
        print(self.process.result()[1], file=sys.stderr)
        self.process.popen.stdout.close()

    def close(self) -> None:
        self.process.kill()
        self.wait_for_exit()


class Lab:
    """Causes the events. The workers reach their `store` through `proxy`, so an outage spares their own tables."""

    def __init__(self, db: Connection, proxy: Proxy, store: str, workers: list[Worker]) -> None:
        self._db = db
        self._proxy = proxy
        self._store = store
        self._workers = workers

    def _values(self, statement: str, *arguments: object) -> list:
        return [row[0] for row in self._db.execute(statement, arguments)]

    def wait_until_healthy(self) -> None:
        """Wait until each worker has acknowledged a new write, and a whole new run is done."""
        now = time.monotonic()
        serving = "SELECT DISTINCT port FROM responses WHERE status = 200 AND at > %s"
        until(lambda: len(self._values(serving, now)) == len(self._workers), "a write by each worker")
        whole_runs = "SELECT FROM steps WHERE at > %s AND step IN ('started', 'done') GROUP BY run HAVING count(*) = 2"
        until(lambda: self._db.execute(whole_runs, (now,)).rowcount, "a whole run")

    def cause(self, event: Event) -> None:
        """Have the next run wait, hit it with the event's faults, and wait until it has ended."""
        insert = "INSERT INTO events (faults, place) VALUES (%s, %s) RETURNING id"
        [event_id] = self._values(insert, event.faults, event.place)
        its_steps = "FROM steps JOIN events USING (run) WHERE id = %s"
        pids = until(lambda: self._values(f"SELECT pid {its_steps} AND step = 'waiting'", event_id), "a waiting run")
        [worker] = [worker for worker in self._workers if worker.process.popen.pid == pids[0]]

        began = time.monotonic()
        self._db.execute("UPDATE events SET at = %s WHERE id = %s", (began, event_id))
        for fault in event.faults:
            self._inject(fault, worker, began)
        if event.faults == ["block"]:
            self._wait_for_loop("unblocked", began)
            self._db.execute("UPDATE events SET is_over = true WHERE id = %s", (event_id,))

        expected = last_steps(event.faults, event.place)
        until(lambda: expected <= {*self._values(f"SELECT step {its_steps}", event_id)}, f"the steps {expected}")
        if "outage" in event.faults:
            # Not earlier: once a lease has expired, nothing keeps the next run from starting during the clean-up.
            self._proxy.accept()
        if {"SIGTERM", "SIGKILL"} & {*event.faults}:
            worker.wait_for_exit()
            worker.start()

    def _inject(self, fault: str, worker: Worker, began: float) -> None:
        if fault == "block":
            worker.process.popen.send_signal(signal.SIGUSR1)
            self._wait_for_loop("blocked", began)
        elif fault == "cancel":
            run(sys.executable, "-m", "politics", "cancel", "shop/work", "--store", self._store, cwd=ROOT)
        elif fault == "outage":
            self._proxy.refuse()
        else:
            worker.process.popen.send_signal(signal.Signals[fault])

    def _wait_for_loop(self, step: str, since: float) -> None:
        until(lambda: self._values("SELECT 1 FROM steps WHERE step = %s AND at > %s", step, since), f"a loop {step}")


@contextlib.contextmanager
def steady_requests(ports: list[int], db: Connection) -> Iterator[None]:
    """Post orders to each port during the block, and record the responses. A worker that is down gives none."""
    numbers = itertools.count()
    stopping = threading.Event()

    def post_orders(port: int) -> None:
        while not stopping.wait(REQUEST_PAUSE_SECONDS):
            number = next(numbers)
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=SOON)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request("POST", f"/orders/{number}")
                status = connection.getresponse().status
                db.execute("INSERT INTO responses VALUES (%s, %s, %s, %s)", (port, number, status, time.monotonic()))

    with ThreadPoolExecutor(len(ports)) as pool:
        clients = [pool.submit(post_orders, port) for port in ports]
        try:
            yield
        finally:
            stopping.set()
    for client in clients:
        client.result()


def play(story: list[Event], mistake: str = "") -> list[Broken]:
    """Play a story on new servers, and return the promises that it broke. See `app` for the mistakes."""
    with PostgreSQLServer() as postgresql, postgresql.connection() as db, Proxy(postgresql.port) as proxy:
        db.execute(SCHEMA)
        store = f"postgresql://postgres@127.0.0.1:{proxy.port}/other?timeout={SOON:g}"
        database = f"postgresql://postgres@{postgresql.address}/postgres"
        environment = {"POLITICS_STORE": store, "STORY_DATABASE": database, "STORY_MISTAKE": mistake}
        unfinished = []
        with (
            contextlib.closing(Worker(environment)) as first,
            contextlib.closing(Worker(environment)) as second,
            steady_requests([first.port, second.port], db),
        ):
            lab = Lab(db, proxy, store, [first, second])
            try:
                lab.wait_until_healthy()
                for event in story:
                    lab.cause(event)
                    lab.wait_until_healthy()
            except AssertionError as error:  # the judge may find the cause
                unfinished.append((STORY_ENDS, str(error)))
        return judge(db) + unfinished
