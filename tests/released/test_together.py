"""Released versions and today's side by side, as in an upgrade without downtime: each process runs its own packages."""

import contextlib
import itertools
import json
import os
import random
import secrets
import signal
import sys
import threading
from collections.abc import Iterator
from datetime import datetime
from ipaddress import ip_address
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from discovery import Registry
from election import Lock, look, open_register
from politics import Term, TokenWorker
from politics.jobs import Jobs, Receipt
from tests.integration.conftest import MakeStage
from tests.integration.election.test_locks import most_together, sections
from tests.integration.politics.integrations.test_celery import MakeBeats
from tests.integration.politics.sharding.test_shards import Members
from tests.integration.politics.worker.test_schedules import check_each_second
from tests.integration.politics.worker.test_schedules import make as make_ticking
from tests.released import RELEASED
from tests.support.commands import politics
from tests.support.harness import Process as Member
from tests.support.harness import Stage
from tests.support.processes import Process, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, SOON, until

Versions = dict[str, tuple[str, ...]]
"""For each version the words before `python -m` that make it run: see the fixture."""
PROCESSES = 2
"""How many run at once."""


@pytest.fixture
def dice() -> random.Random:
    """Who is killed or stopped, and when. A failure prints the seed; what comes of it is also up to the machine."""
    seed = int(os.environ.get("TOGETHER_SEED", random.randrange(10**6)))
    print(f"TOGETHER_SEED={seed}")
    return random.Random(seed)


@pytest.fixture
def recent(versions: Versions) -> Versions:
    """The last released one and today's. The first one had only workers, services and `politics lock`."""
    return dict([*versions.items()][-2:])


def test_each_version_is_itself(versions: Versions) -> None:
    """What the other tests call a version runs the packages of that version, and no others."""
    found = []
    for words in versions.values():
        with running(*words, sys.executable, "-c", "import politics, election; print(politics, election)") as process:
            found.append(process.result()[1])
    folders = [words[1].removeprefix("--chdir=") for words in versions.values()]
    assert [text.count(f"'{folder}/") for text, folder in zip(found, folders, strict=True)] == [2] * len(folders)


def replace_all(stage: Stage, versions: Versions, dice: random.Random, work: str = "slot") -> list[Member]:
    """Replace all processes, one after the other, by those of the next version, and in the end by the first again.

    They are killed or stopped at random moments. Of each version one has begun `work` before the next one comes. Those
    that are left are returned.
    """
    alive: list[Member] = []
    for version in (*versions, next(iter(versions))):
        former, alive = dice.sample(alive, len(alive)), []
        for place in range(PROCESSES):
            if former:
                threading.Event().wait(dice.random())  # the pace of what happens to them
                former[place].send(dice.choice([signal.SIGKILL, signal.SIGTERM]))
            alive += stage.start(within=versions[version])
        names = {process.name for process in alive}
        until(lambda names=names: any(event["who"] in names for event in stage.events(work)), f"work of {version}")
    return alive


@pytest.mark.parametrize(("store", "on_failover"), [("old_memcached", "rerun"), ("old_store", "skip")])
def test_one_worker_leads(
    request: pytest.FixtureRequest,
    make_stage: MakeStage,
    versions: Versions,
    dice: random.Random,
    store: str,
    on_failover: str,
) -> None:
    """Never two at a time, and no slot twice unless it was interrupted and is to be run again."""
    found = request.getfixturevalue(store)
    options = {"program": "member", "announce": False, "on_failover": on_failover, "lease_ttl": 2.0}
    stage = make_stage(getattr(found, "url", found), iteration_length=0.2, seconds=0.1, **options)
    replace_all(stage, versions, dice)
    stage.end()
    stage.verify()
    latest: dict[str, int] = {}
    begun, done = set[int](), set[int]()
    for event in stage.events():
        if event["event"] == "slot":
            number = latest[event["who"]] = event["slot"]
            assert number not in done
            assert number not in begun or (event["takeover"] and on_failover == "rerun")
            begun.add(number)
        elif "the slot is over" in event.get("text", ""):  # with its work, which the record says by now
            done.add(latest.get(event["who"], 0))


def test_each_tick_is_run_once(make_stage: MakeStage, old_store: str, recent: Versions, dice: random.Random) -> None:
    """A cron expression for each second: none is lost, and none is run twice unless it was interrupted."""
    stage = make_ticking(make_stage, old_store, announce=False)
    replace_all(stage, recent, dice)
    stage.end()
    check_each_second(stage)


def test_the_jobs_of_a_tick_are_put_once(tmp_path: Path, recent: Versions) -> None:
    """Each version dies when it has put the job of the same tick, and the next one finds it there."""
    database = f"sqlite:///{tmp_path}/jobs.db"
    for words in (*recent.values(), *recent.values()):
        command = (sys.executable, "-m", "tests.jobs.planner", f"sqlite:///{tmp_path}/leases.db", database)
        with running(*words, *command) as planner:
            assert planner.result()[0] == -signal.SIGKILL
    with contextlib.closing(Jobs(database)) as jobs:
        assert jobs.queue("default").size() == 1


def test_each_task_of_celery_beat_is_sent_once(make_beats: MakeBeats, old_store: str, recent: Versions) -> None:
    """One beat sends. When it is killed that of the other version goes on: it misses none, and repeats one at most."""
    beats = make_beats(old_store)
    versions = {beats.start(within=words): words for words in recent.values()}
    for _ in range(3):
        victim = beats.sender()
        beats.wait_for_more()
        victim.kill()
        beats.sender(victim)
        versions[beats.start(within=versions[victim])] = versions[victim]
    beats.wait_for_more()
    until(lambda: beats.ticks("slow"), "a tick of each entry")
    beats.verify(doubles=beats.changes())


def test_each_shard_has_one_owner(
    make_stage: MakeStage, old_memcached: Memcached, recent: Versions, dice: random.Random
) -> None:
    """Members of both versions share out the shards, and those that are left have an even part each."""
    options = {"program": "tests.support.programs.shard_worker", "shards": 12, "announce": False, "lease_ttl": 2.0}
    stage = make_stage(old_memcached.url, **options)
    left = replace_all(stage, recent, dice, work="owns")
    with contextlib.closing(open_register(f"{old_memcached.url}?timeout={SOON}")) as register:
        members = Members(stage, register)
        members.alive = left
        members.settle()
    stage.end()
    assert len(members.verify()) == stage.options["shards"]


def test_each_bucket_is_dealt_to_one(make_stage: MakeStage, old_memcached: Memcached, recent: Versions) -> None:
    """Either version deals the buckets of a slot to both: all are done, and none by two at a time."""
    options = {
        "program": "tests.support.programs.bucket_worker",
        "buckets": 8,
        "seconds": 0.05,
        "lease_ttl": 2.0,
        "sticky": True,
    }
    stage = make_stage(old_memcached.url, iteration_length=0.8, announce=False, **options)
    workers: dict[int, set[str]] = {}

    def shared(alive: set[str]) -> bool:
        for each in stage.events("done"):
            workers.setdefault(each["slot"], set()).add(each["who"])
        return alive in workers.values()

    alive = {process.name: words for words in recent.values() for process in stage.start(within=words)}
    leader, _ = stage.elected()
    for _ in recent:
        until(lambda: shared({*alive}), "a slot in which both work")
        killed = leader.send(signal.SIGKILL)
        leader.wait()
        stage.diary.tell(leader.name, "exit")  # from now on others may have its bucket
        words = alive.pop(leader.name)
        leader, _ = stage.elected(after=killed)  # it is of the other version
        alive.update({process.name: words for process in stage.start(within=words)})
    until(lambda: shared({*alive}), "a slot in which both work")
    stage.end()
    stage.verify()
    *slots, _ = sorted(workers)
    done = {(each["slot"], each["bucket"]) for each in stage.events("done")}
    assert done >= {*itertools.product(slots, range(8))}


def test_an_item_is_not_lost(tmp_path: Path, old_store: str, recent: Versions) -> None:
    """Either version deals the items of a feed to both. When the process that deals them is killed, another goes on."""
    diary = tmp_path / "diary"
    diary.touch()
    options = json.dumps({"count": 10**9, "pause": 0.005, "store": old_store, "ttl": 1.0})

    def written(letter: str) -> list[tuple[int, int]]:
        lines = (line for line in diary.read_text().split("\n")[:-1] if line[0] == letter)
        return [(int(number), int(pid)) for number, pid in (line[1:].split() for line in lines)]

    with contextlib.ExitStack() as stack:

        def start(version: str) -> int:
            command = (*recent[version], sys.executable, "-m", "tests.support.programs.feed_consumer", diary, options)
            process = stack.enter_context(running(*command))
            alive[process.popen.pid] = version, process
            return process.popen.pid

        alive: dict[int, tuple[str, Process]] = {}
        for version in recent:
            start(version)
        for _ in recent:
            before = len(written("+"))
            until(lambda before=before: {pid for _, pid in written("+")[before:]} >= alive.keys(), "both to work")
            feeder = until(lambda: next((pid for _, pid in written("=")[:-2:-1] if pid in alive), 0), "a feeder")
            version, process = alive.pop(feeder)
            process.kill()
            start(version)
        so_far = {*range(max(number for number, _ in written("=")))}
        for letter in "+=":
            until(lambda letter=letter: {number for number, _ in written(letter)} >= so_far, "every item so far")


@pytest.mark.parametrize("kinds", [["Lock"], ["read", "write"]], ids=["Lock", "ReadWriteLock"])
def test_a_lock_is_one_for_all(tmp_path: Path, old_memcached: Memcached, recent: Versions, kinds: list[str]) -> None:
    """Readers of both versions are together, and nobody is with a writer. One of each dies while it holds the lock."""
    diary = tmp_path / "diary"
    diary.touch()
    program = (sys.executable, "-m", "tests.support.programs.locker", diary, old_memcached.url)
    with contextlib.ExitStack() as stack:
        others = set()
        for words in recent.values():
            others |= {stack.enter_context(running(*words, *program, kind)).popen.pid for kind in kinds}
            killed = stack.enter_context(running(*words, *program, kinds[-1], 2)).popen
            assert killed.wait(DEADLINE) == -signal.SIGKILL
        died = max(end for _, end, who, *_ in sections(diary) if who == killed.pid)
        until(lambda: {who for begin, _, who, *_ in sections(diary) if begin > died} == others, "everybody else")
        most = len(recent) if "read" in kinds else 1
        until(lambda: most_together(sections(diary)) >= most, "the readers of both versions together")
    done = sections(diary)
    for begin, end, who, kind, fence in done:
        if kind != "read":
            assert [other for other in done if other[2] != who and other[0] <= end and begin <= other[1]] == []
            assert all(other[4] < fence for other in done if other[1] < begin)


COMMAND = "from politics.cli import main; main()"
"""What the command `politics` has always done."""


def test_the_command_line_locks_for_all(old_store: str, versions: Versions) -> None:
    """`politics lock` of a released version and today's exclude each other; `--once-per` counts the runs of both."""
    *released, _ = versions.items()
    given = ("--store", old_store, "--wait", "0")

    def started(words: tuple[str, ...], *lock: str) -> contextlib.AbstractContextManager[Process]:
        return running(*words, sys.executable, "-c", COMMAND, "lock", *lock)

    for version, words in released:
        with started(words, version, *given, "--", "sh", "-c", "echo held; exec sleep 600") as holder:
            holder.line("held")
            assert politics("lock", version, *given, "--", "true").status == 75
        with Lock("x", store=old_store), started(words, "x", *given, "--", "true") as refused:
            assert refused.result()[0] == 75
    daily = (*given, "--once-per", "1d", "--", "true")
    latest = released[-1][1]
    with started(latest, "first", *daily) as first:
        assert first.result()[0] == 0
    assert [politics("lock", name, *daily).status for name in ("first", "second")] == [77, 0]
    with started(latest, "second", *daily) as second:
        assert second.result()[0] == 77


def test_a_lease_has_one_place_under_any_name(old_memcached: Memcached, versions: Versions) -> None:
    """memcached allows few characters in a key. What one version writes for a name the other finds."""
    *released, _ = versions.values()
    url = f"{old_memcached.url}?timeout={SOON:g}"
    with contextlib.closing(open_register(url)) as register:
        for number, words in enumerate(released):
            for name in (f"{number}: 100 % ~ of/the #ledger?", f"{number}{'é' * 39}", f"{number}{'漢' * 26}"):
                command = (*words, sys.executable, "-c", COMMAND, "lock", name, "--store", url, "--", "true")
                with running(*command) as locked:
                    assert locked.result()[0] == 0
                assert look(register, name)


@pytest.mark.parametrize("released", RELEASED)
def test_a_leader_is_asked_by_another_version(
    make_stage: MakeStage, old_memcached: Memcached, versions: Versions, released: str
) -> None:
    """`politics resign` of today makes a leader of a released version hand over, and the other way round."""
    stage = make_stage(old_memcached.url, program="member", announce=False, lease_ttl=3.0)
    old, new = ((*versions[version], sys.executable, "-c", COMMAND) for version in (released, "today"))
    for leading, asking in ((released, new), ("today", old)):
        group = f"{stage.options['group']} of {leading}"
        stage.start(within=versions[leading], group=group)
        led = stage.wait("slot", group=group)
        with running(*asking, "resign", group, "--store", f"{old_memcached.url}?timeout={SOON:g}") as resign:
            assert resign.result()[0] == 0
        assert stage.wait("slot", group=group, after=led["t"])["fence"] > led["fence"]


NEIGHBOUR = """
import sys
from discovery import Registry
from politics import TokenWorker
class Echo:
    def say(self, text):
        return f"{text} {text}"
    def same(self, value):
        return value
group, store = sys.argv[1:]
registry = Registry(f"old{group}", interfaces=["127.0.0.1"])
registry.register("Echo", Echo())
echo = registry.lookup(f"distributed://new{group}/Echo", timeout=60)
print(echo.say("hello"), *echo.each("abc"), flush=True)
TokenWorker(group=group, store=store).start(lambda term: None)
registry.serve_forever()
"""
"""Calls a service, offers one, and is a member of a group."""


class Idle(TokenWorker):
    """A member of a group."""

    def perform(self, term: Term) -> None:
        """Do nothing."""


class Echo:
    """A service."""

    def say(self, text: str) -> str:
        """Return it twice."""
        return f"{text} {text}"

    def each(self, text: str) -> Iterator[str]:
        """Yield its letters."""
        yield from text


def test_services_and_members_are_heard(old_store: str, recent: Versions) -> None:
    """Each version finds and calls the services of the other, and `peers()` has the members of both."""
    group = f"group{secrets.token_hex(6)}"  # all tests of a machine share its loopback
    with Registry(f"new{group}", interfaces=["127.0.0.1"]) as registry:
        registry.register("Echo", Echo())
        with running(*next(iter(recent.values())), sys.executable, "-c", NEIGHBOUR, group, old_store) as old:
            old.line("hello hello a b c")
            echo = registry.lookup(f"distributed://old{group}/Echo", timeout=DEADLINE)
            assert echo.say("good") == "good good"
            for value in (datetime(2026, 7, 1, tzinfo=ZoneInfo("Europe/Berlin")), ip_address("10.0.0.1")):
                assert echo.same(value) == value  # the other version has no such values, and passes them on
            with Idle(group=group, store=old_store) as worker:
                assert [peer.pid for peer in until(worker.peers, "the other member")] == [old.popen.pid]


PUT = """
from tests.jobs.app import tell
print({receipt.result(60) for receipt in [tell.later("x") for _ in range(20)]})
"""
"""Has twenty tasks done, and says by which processes."""


def test_a_task_is_done_by_either(tmp_path: Path, recent: Versions) -> None:
    """Whichever version has put it; and what a killed worker of one leaves, the other does again."""
    diary = tmp_path / "diary"
    diary.touch()
    env = {"JOBS": f"sqlite:///{tmp_path}/jobs.db", "DIARY": str(diary), "LEASE": "2"}
    work = (sys.executable, "-m", "politics", "work", "tests.jobs.app:jobs", "--queues", "default")
    old, new = recent.values()
    with contextlib.closing(Jobs(env["JOBS"])) as jobs:

        def later(task: str) -> Receipt:
            return jobs.receipt(jobs.queue("default").put({"task": task, "args": []}))

        interrupted = later("rest")
        for attempt, words in enumerate((old, new, old), 1):
            with running(*words, *work, env=env) as worker:
                until(lambda attempt=attempt: diary.read_text().count("rest") == attempt, "the task that takes long")
                if words is new:
                    with running(*old, sys.executable, "-c", PUT, env=env) as putting:
                        assert putting.result() == (0, f"{{{worker.popen.pid}}}")
                else:
                    assert later("whoami").result(DEADLINE) == worker.popen.pid
                if attempt == 3:
                    diary.write_text("end\n")
                    assert interrupted.result(DEADLINE) == attempt
