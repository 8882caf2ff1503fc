"""Observe runtime behaviour for the API snapshot: exit statuses, JSON keys, events, log fields and metrics.

The command lines, labels and scenario names here are keys in `public.json`, so they must not be reworded.
"""

import contextlib
import functools
import json
import re
import secrets
import shlex
import signal
import sqlite3
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.support import commands
from tests.support.processes import Process, running
from tests.support.waiting import until

HOST = "127.0.0.1"
HOST_KEY = re.compile(r":\d|\.\d")
"""Matches JSON keys that are process or host names, which vary between runs."""
JSON_TYPES = {
    bool: "true or false", int: "a number", float: "a number", str: "a text", list: "a list", dict: "an object",
    type(None): "",
}  # fmt: skip
MAX_STATUS_POLLS = 30
"""How often to run `politics status` while waiting for every worker to appear."""
UNREACHABLE_STORE = "memcached:///nobody.sock"
"""An unreachable store."""
FILES = {
    "app.py": """
import sys, threading
from politics import ShardWorker, StaticQueueWorker, TokenWorker
from politics.jobs import Jobs

class Slots(TokenWorker):
    group, iteration_length = "slots", 3600
    def perform(self, term):
        term.lost.wait()
        term.check()

class Ticks(TokenWorker):
    group, schedule, _again = "ticks", "0 0 1 1 *", False
    def perform(self, term):
        if self._again:
            raise ValueError("on purpose")
        self._again = True

class Buckets(StaticQueueWorker):
    group, buckets, iteration_length = "buckets", 2, 3600
    def perform(self, bucket, term):
        term.lost.wait()
        term.check()

class Shards(ShardWorker):
    group, shards = "shards", 2
    def perform(self, shard, term):
        term.lost.wait()

class Deaf(TokenWorker):
    group, grace = "deaf", 0.1
    def perform(self, term):
        print("begun", flush=True)
        threading.Event().wait()

class Leaver(TokenWorker):
    group = "leaver"
    def perform(self, term):
        sys.exit(7)
""",
    "tasks.py": """
import os, threading
from politics.jobs import Jobs

jobs = Jobs(os.environ["POLITICS_JOBS"])

@jobs.task
def good():
    return {"done": True}

@jobs.task(retries=0)
def bad():
    raise ValueError("on purpose")

@jobs.task
def deaf():
    print("begun", flush=True)
    threading.Event().wait()
""",
    "work.py": """
import asyncio, logging, os, sys, threading
from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker, feed, lead, run_while_leading
from politics.jobs import Jobs, JobWorker

logging.basicConfig(level="INFO")
kind, end = sys.argv[1:]
ttl = 1 if end in ("fails", "exits") else 10  # a short TTL shortens the backoff
options = {"group": kind + end, "grace": 0.1 if end == "is given up" else 10, "lease_ttl": ttl}
asked = threading.Event()

def work(lost=asked):
    sys.stdout.write("begun\\n")  # a single write, so that no log line gets in between
    if end == "fails":
        raise ValueError("on purpose")
    if end == "exits":
        sys.exit(7)
    (threading.Event() if end == "is given up" else lost).wait()

async def leading():
    async with lead(kind + end, lease_ttl=ttl):
        work()

if kind == "TokenWorker":
    class Work(TokenWorker):
        iteration_length = 0.1
        def perform(self, term):
            work(term.lost)
    Work(**options).process()
elif kind == "StaticQueueWorker":
    class Work(StaticQueueWorker):
        iteration_length, buckets = 0.1, 1
        def perform(self, bucket, term):
            work(term.lost)
    Work(**options).process()
elif kind == "ShardWorker":
    class Work(ShardWorker):
        shards = 1
        def perform(self, shard, term):
            work(term.lost)
    Work(**options).process()
elif kind == "Scheduler":
    scheduler = Scheduler(options.pop("group"), **options)
    scheduler.every(1, name="work")(lambda term: work(term.lost))
    scheduler.run()
elif kind == "run_while_leading":
    run_while_leading(options.pop("group"), work, asked.set, **options)
elif kind == "lead":
    asyncio.run(leading())
elif kind == "feed":
    with feed(kind + end, [1], lease_ttl=ttl):
        work()
elif kind == "JobWorker":
    asked.set()  # queued jobs get no stop request
    jobs = Jobs(os.environ["POLITICS_JOBS"])
    jobs.task(work, retries=1, backoff=0.1, queue=end).later()
    JobWorker(jobs, [end], grace=options["grace"]).run()
""",
    "letters.py": """
from politics import feed, items

with feed("letters", ["Dear customer"]) as offered:
    for letter in items(offered):
        offered.wait()
""",
    "returns.py": "def server(): return []\ndef client(shared): return",
    "raises.py": "def server(): return []\ndef client(shared): raise ValueError('on purpose')",
    "exits.py": "def server(): return []\ndef client(shared): raise SystemExit(7)",
    "empty.py": "",
}


class Stage:
    """A directory with sample programs and a store that is old enough to elect immediately. Collects `seen`."""

    def __init__(self, folder: Path) -> None:
        from election import open_register

        self.folder, self.seen = folder, dict[str, str]()
        self.placeholders: dict[str, str] = {}
        """Substitutions for the placeholders in command lines, whose values vary between runs."""
        self.store = f"sqlite:///{folder}/store.db"
        self.environment = {
            "POLITICS_STORE": self.store,
            "POLITICS_JOBS": f"sqlite:///{folder}/jobs.db",
            "POLITICS_INTERFACES": HOST,
        }
        for name, text in FILES.items():
            (folder / name).write_text(text)
        with contextlib.closing(open_register(self.store)) as register:
            register.identity()
            register.swap("broken", b"no lease", None)
        with contextlib.closing(sqlite3.connect(folder / "store.db")) as db, db:
            db.execute("UPDATE store SET born = born - 10000")

    def run(self, line: str, **environment: str) -> Any:
        """Run a `politics` command in-process. Record its exit status and JSON keys, and return the JSON."""
        result = commands.politics(*self._words(line), cwd=self.folder, **self.environment | environment)
        given = "".join(f"{name}={value} " for name, value in environment.items())
        self._note(f"{given}politics {line}", result.status)
        if "--json" not in line or not result.out:
            return None
        found = json.loads(result.out)
        self.record_json(f"politics {line}: ", found)
        return found

    @contextlib.contextmanager
    def start(self, line: str, end: signal.Signals | None = signal.SIGTERM, why: str = "") -> Iterator[Process]:
        """Run a `politics` command in a subprocess. After the block, send it `end` and record its exit status."""
        words = [self.folder / word if word.partition(":")[0] in FILES else word for word in self._words(line)]
        with running(sys.executable, "-m", "politics", *words, env=self.environment) as process:
            yield process
            if end:
                process.popen.send_signal(end)
            self._note(f"politics {line}, {why or (end.name if end else 'alone')}", process.result()[0])

    def _words(self, line: str) -> list[str]:
        return [self.placeholders.get(word, word) for word in shlex.split(line)]

    def record_json(self, what: str, value: Any) -> None:
        """Record the keys and types of a JSON value. null is compatible with any type."""
        for path, kind in keys(what, value):
            self.seen[path] = kind or self.seen.get(path, "")

    def read(self, *leases: str) -> None:
        """Record the fields of these leases."""
        from election import open_register

        with contextlib.closing(open_register(self.store)) as register:
            for name in leases:
                self.record(name, register.read(name).data)

    def record(self, lease: str, data: bytes) -> None:
        """Record the TTL and the field names of a lease record, which other versions must be able to read."""
        record = json.loads(data)
        names = *record, *(f"note.{name}" for name in record.get("note", ()))
        self.seen |= {f"record of {lease}, {name}": "" for name in names}
        self.seen[f"record of {lease}, ttl_ms"] = str(record.get("ttl_ms"))

    def _note(self, what: str, status: int) -> None:
        self.seen[f"{what}: exit status"] = str(status)


def keys(where: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield the path and type of each value in a JSON document. The type of null is empty."""
    if isinstance(value, dict):
        for name, each in value.items():
            yield from keys(f"{where}.{'HOST' if HOST_KEY.search(name) else name}", each)
    elif isinstance(value, list):
        for each in value:
            yield from keys(f"{where}[]", each)
    yield where, JSON_TYPES[type(value)]


def metrics(port: str) -> dict[str, str]:
    """Return each metric's type and labels from `/metrics`, and the values of its `result` label."""
    with urllib.request.urlopen(f"http://{HOST}:{port}/metrics") as response:
        text = response.read().decode()
    kinds = dict(re.findall(r"^# TYPE (\S+(?<!_created)) (\S+)$", text, re.MULTILINE))
    found = {f"metric {name}": kind for name, kind in kinds.items()}
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        for label, value in re.findall(r'(\w+)="([^"]*)"', labels):
            if (metric := name.removesuffix("_count")) in kinds:
                found[f"metric {metric} {{{label}{f'={value}' if label == 'result' else ''}}}"] = ""
    return found


def workers(stage: Stage) -> None:
    """Observe each type of worker through `politics status`, the log and the metrics."""
    targets = " ".join(f"app.py:{name}" for name in ("Slots", "Ticks", "Buckets", "Shards"))
    with (
        running(sys.executable, stage.folder / "letters.py", env=stage.environment),
        stage.start(f"run {targets} --log-json --log-level debug --metrics-port 0") as process,
    ):
        port = re.findall(r"metrics on port (\d+)", process.line("metrics on port"))
        status_command = "status slots ticks buckets shards letters broken --json"
        for _ in range(MAX_STATUS_POLLS):
            shown = str(stage.run(status_command))
            if [shown.count(text) for text in ("'led'", "'members': [{", "'hands': {'")] == [4, 4, 2]:
                break
        stage.read("shards/0")

        def has_local_item() -> bool:
            """Return whether a renewal has recorded the item that the feeder holds."""
            stage.read("letters")
            return "record of letters, note.near" in stage.seen

        until(has_local_item)
        stage.run("trigger ticks")  # the first run succeeds
        stage.run("trigger ticks --wait 60")  # the second run fails
        stage.run(status_command)
        for path in ("/healthz", "/leader", "/leader/slots"):
            with urllib.request.urlopen(f"http://{HOST}:{port[0]}{path}") as response:
                stage.seen[f"GET {path}"] = str(response.status)
        for line in ("pause slots", "resume slots", "resign slots", "doctor --json"):
            stage.run(line)
        del stage.seen["politics doctor --json: exit status"]  # depends on the host
        stage.seen |= metrics(port[0])
    for line in process.lines:
        if line.startswith("{"):
            entry = json.loads(line)
            stage.record_json("log line: ", entry)
            if (name := entry.get("logger")) in ("politics", "election"):
                stage.seen[f"logger {name}"] = ""
    with stage.start("run app.py:Deaf") as process:
        process.line("begun")


def mistakes(stage: Stage) -> None:
    """Observe the exit statuses for invalid input, missing objects and trivial commands."""
    for line in (
        "--version", "nonsense", "next '0 3 * * *' --json", "next nonsense",
        "run app.py:Leaver --on-failover rerun", "run app.py:Leaver --on-error retry", "run app.py:Nobody",
        "run app.py:Leaver --store nonsense", "run app.py:Leaver --store sqlite:////dev/null/leases.db",
        "status nobody", "trigger nobody", "trigger broken", "pause nobody", "resume nobody", "resign nobody",
        "lock broken -- true", "forget nobody --yes", "forget broken", "forget broken --yes",
        "doctor --store nonsense", "dashboard --token short", "share empty.py", "share nobody.py",
        "work tasks.py:nobody", "jobs show 999", "jobs retry 999", "jobs cancel 999", "jobs list --state nonsense",
        "ring --port 0 --json", "services --interface nonsense", "lookup http://nowhere",
    ):  # fmt: skip
        stage.run(line)
    stage.run("run app.py:Leaver", POLITICS_HEARTBEAT="0")
    stage.run("status", POLITICS_STORE="nonsense")
    stage.run(f"status --store {UNREACHABLE_STORE}", POLITICS_INTERFACES="203.0.113.1")  # no peers on this interface
    stage.run("jobs stats", POLITICS_JOBS="")


def locks(stage: Stage) -> None:
    """Observe the exit statuses of `politics lock` and `politics share`, and the locked command's environment."""
    for line in (
        "lock free -- sh -c 'exit 7'", "lock free -- sh -c 'kill -9 $$'", "lock free -- no-such-command",
        "lock free -- /", "lock daily --once-per 1d -- true", "lock daily --once-per 1d -- false",
        "lock free --ttl 0 -- true", "lock free", f"lock free --wait 0 --store {UNREACHABLE_STORE} -- true",
    ):  # fmt: skip
        stage.run(line)
    stage.read("daily")
    with stage.start("lock held -- sh -c 'env; echo begun; exec sleep 600'", end=None, why="resigned") as process:
        process.line("begun")
        variables = re.findall(r"^(POLITICS_\w+)=", "\n".join(process.lines), re.MULTILINE)
        stage.seen |= {f"COMMAND of politics lock finds ${name}": "" for name in {*variables} - {*stage.environment}}
        stage.run("lock held --wait 0 -- true")
        stage.run("resign held")
    with stage.start("lock held -- sh -c 'echo begun; exec sleep 600'") as process:
        process.line("begun")
    for name in ("returns.py", "raises.py", "exits.py"):
        stage.run(f"share {name}")


def jobs(stage: Stage) -> None:
    """Observe `politics work`, its metrics, and `politics jobs`."""
    from politics.jobs import Jobs

    with contextlib.closing(Jobs(stage.environment["POLITICS_JOBS"])) as found:
        queue = found.queue("default")
        good = queue.put({"task": "good"})
        with stage.start("work tasks.py:jobs --metrics-port 0") as process:
            port = re.findall(r"metrics on port (\d+)", process.line("metrics on port"))
            bad = queue.put({"task": "bad"}, retries=0)
            until(lambda: "result=failed" in str(metrics(port[0])), "the failed job in the metrics")
            stage.seen |= metrics(port[0])
        queue.put({"task": "deaf"})
        with stage.start("work tasks.py:jobs --grace 0.1") as process:
            process.line("begun")
        for line in (
            "stats --json", "list --state done,dead --json", f"show {good} --json", f"show {bad} --json",
            "pause default", "resume default", f"retry {bad}", f"cancel {bad}", "purge default",
        ):  # fmt: skip
            stage.run(f"jobs {line}")


def endings(stage: Stage) -> None:
    """Observe the exit status when a job is stopped, fails, exits, overruns its grace period or has no store."""
    for end in ("is stopped", "fails", "exits", "is given up", "finds no store"):
        missing = dict.fromkeys(("POLITICS_STORE", "POLITICS_JOBS"), "sqlite:////dev/null/no.db")
        environment = stage.environment | (missing if end == "finds no store" else {})
        with contextlib.ExitStack() as block:
            program = sys.executable, stage.folder / "work.py"
            kinds = re.findall(r'kind == "(\w+)"', FILES["work.py"])
            started = [block.enter_context(running(*program, kind, end, env=environment)) for kind in kinds]
            for kind, process in zip(kinds, started, strict=True):
                count = 2 if end in ("fails", "exits") else 1  # a surviving process runs the job again
                until(functools.partial(started_or_exited, process, count), f"{kind} whose work {end}")
                process.popen.terminate()
                stage._note(f"{kind} whose work {end}", process.result()[0])


def started_or_exited(process: Process, count: int) -> bool:
    """Return whether the process has exited or has started its job `count` times."""
    return process.popen.poll() is not None or process.lines.count("begun") >= count


class Stock:
    def count(self, what: str) -> dict[str, str]:
        return {"what": what}

    def fail(self) -> None:
        raise ValueError("on purpose")


def beat(stage: Stage) -> None:
    """Observe the Celery scheduler's settings. A setting exists if an invalid value for it is rejected."""
    from celery import Celery

    from election import ElectionError
    from politics.integrations.celery import LeaderScheduler

    for name, nonsense in {
        "nothing": None,
        "politics_store": "nonsense",
        "politics_group": "x" * 81,
        "politics_lease_ttl": 0,
        "politics_catch_up": -1,
        "politics_beat_scheduler": "nowhere:Scheduler",
    }.items():
        app = Celery("released", set_as_current=False)
        app.conf.update({"politics_store": stage.store, name: nonsense})
        try:
            LeaderScheduler(app, lazy=True).close()
            outcome = "ready"
        except ElectionError, ImportError:
            outcome = "refused"
        stage.seen[f"Celery with nonsense for {name}"] = outcome


def services(stage: Stage) -> None:
    """Observe the service discovery commands."""
    from discovery import Registry, RingServer

    app = f"released{secrets.token_hex(6)}"  # concurrent test runs share the network
    with RingServer(port=0, host=HOST, announce=False) as server:
        stage.placeholders["RING"] = f"{HOST}:{server.port}"
        with Registry(app, interfaces=[HOST], ring=stage.placeholders["RING"]) as registry:
            stage.placeholders["URL"] = url = registry.register("Stock", Stock(), "What there is")
            until(lambda: len(server.space) == 1)
            until(lambda: stage.run("services --ring RING --json"))
            for line in (
                "ring --list --json --host RING", "lookup URL --ring RING --timeout 60",
                "lookup Nothing --ring RING --timeout 0.1", "call URL count apples --ring RING --timeout 60",
                "call URL fail --ring RING --timeout 60", "borrow URL --ring RING -- sh -c 'exit 7'",
                "borrow URL --ring RING -- no-such-command", "borrow Nothing --ring RING --wait 0 -- true",
            ):  # fmt: skip
                stage.run(line)
            with registry.borrow(url):
                stage.run("borrow URL --ring RING --wait 0 -- true")
    with Registry(app, interfaces=[HOST]) as registry:
        url = registry.register("Stock", Stock(), "What there is")
        with stage.start("services --watch --json") as process:
            stage.record_json("politics services --watch --json: ", json.loads(process.line(url)))
    for line, ready_line in (
        ("ring --port 0 --host 127.0.0.1", "ring on port"),
        ("dashboard --port 0", "dashboard on"),
    ):
        with stage.start(line) as process:
            process.line(ready_line)


def events(stage: Stage) -> None:
    """Observe event and record fields in a rehearsal where jobs succeed, fail, lose the store and miss ticks."""
    from politics import StaticQueueWorker, TokenWorker
    from politics.testing import Rehearsal

    def note(event: Any) -> None:
        stage.seen |= {f"event {event.kind}, {name}": "" for name in event.fields if name != "event"}
        for name, cell in tuple(test.store.cells.items()):
            if "\t" not in name:  # a lease, as opposed to a history, which is not JSON
                stage.record(name, cell.data)

    class Slots(TokenWorker):
        group, iteration_length = "slots", 60

        def perform(self, term: Any) -> None:
            if term.iteration == 2:
                raise ValueError("on purpose")
            term.lost.wait(50)
            term.check()

    class Ticks(TokenWorker):
        group, schedule = "ticks", "* * * * *"

        def perform(self, term: Any) -> None:
            term.lost.wait(70)
            term.check()

    class Buckets(StaticQueueWorker):
        group, iteration_length, buckets = "buckets", 60, 3

        def perform(self, bucket: int, term: Any) -> None:
            if bucket == 1 and term.iteration > 1:  # the first iteration succeeds
                raise ValueError("on purpose")
            term.lost.wait(20 * bucket)
            term.check()

    with Rehearsal() as test:
        with Slots(on_event=note), Buckets(on_event=note):  # a deployment interrupts their first iteration
            test.clock.advance(15)
        for kind in (Slots, Ticks, Buckets):
            test.two_workers(kind, on_event=note)
        test.clock.advance(200)
        test.store.cut()
        test.clock.advance(200)  # iterations and ticks are missed
        test.store.heal()
        test.clock.advance(200)
        test.store.cut()
        test.clock.advance(60)
        test.store.flush()  # loses the record of the last started tick
        test.store.heal()
        test.clock.advance(200)


PROGRAMS: dict[str, Callable[[Stage], None]] = {
    part.__name__: part for part in (workers, mistakes, locks, jobs, endings, beat, services, events)
}
"""The scenarios, by their key in `public.json`."""
