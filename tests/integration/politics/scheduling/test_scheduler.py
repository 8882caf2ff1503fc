"""A scheduler in several processes with real stores: no tick is lost, and reruns are marked as takeovers."""

import contextlib
import itertools
import json
import sys
import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from election import Register, look, open_register
from election.cell import write_orders
from election.register import Cell
from election.stores.memcached.register import MemcachedRegister
from tests.support.processes import Process, running
from tests.support.programs.scheduler import make
from tests.support.programs.token_worker import Diary, now
from tests.support.servers.memcached import Memcached
from tests.support.slow_link import slow_link
from tests.support.waiting import SOON, until

Entry = dict[str, Any]
TICK = 0.5
"""Seconds between the ticks of a job that is quick."""
NEVER = 366 * 24 * 3600
"""Seconds between the ticks of a job that runs when it is told to."""


class Shop:
    """Processes that run the same scheduler, and their shared event log."""

    def __init__(self, folder: Path, store: str, stack: contextlib.ExitStack) -> None:
        self.path, self.store, self.group = folder / "diary", store, f"shop {uuid.uuid4().hex[:8]}"
        self._lines, self._rest = stack.enter_context(self.path.open("xb+")), b""
        self._entries: list[Entry] = []
        self._stack = stack

    def open(self, jobs: dict[str, Entry], **options: Any) -> Process:
        given = json.dumps({"store": self.store, "group": self.group, "jobs": jobs} | options)
        process = self._stack.enter_context(
            running(sys.executable, "-m", "tests.support.programs.scheduler", self.path, given)
        )
        process.line("the next is")
        return process

    def entries(self, event: str = "", **fields: Any) -> list[Entry]:
        *lines, self._rest = (self._rest + self._lines.read()).split(b"\n")
        self._entries += map(json.loads, lines)
        wanted = fields | {"event": event} if event else fields
        return [entry for entry in self._entries if wanted.items() <= entry.items()]

    def wait(self, event: str, count: int = 1, **fields: Any) -> list[Entry]:
        return until(
            lambda: len(found := self.entries(event, **fields)) >= count and found, f"{count} times {event} {fields}"
        )

    def order(self, job: str, **orders: Any) -> None:
        patient = f"{self.store}?timeout={SOON}" if self.store.startswith("memcached:") else self.store
        with contextlib.closing(open_register(patient)) as register:
            lease = f"{self.group}/{job}"
            until(lambda: (record := look(register, lease)) and "tick" in record.note, "a record")
            assert write_orders(register, lease, lambda record: {**record.orders, **orders})

    def assert_that_nobody_doubts(self, begun: Sequence[Entry]) -> None:
        assert self.store.startswith("memcached:") or not any(entry["takeover"] for entry in begun)

    def assert_that_ticks_follow(self, job: str, *, lost: bool = False) -> None:
        told = sorted(self.entries(who=job), key=lambda entry: entry["t"])  # one snapshot, because events keep arriving
        begun = [entry for entry in told if entry["event"] == "begin"]
        assert lost or [entry["tick"] for entry in begun] == sorted(entry["tick"] for entry in begun)
        assert [entry["fence"] for entry in begun] == sorted(entry["fence"] for entry in begun)
        firsts = [entry["tick"] for entry in begun if not entry["takeover"]]
        assert len(set(firsts)) == len(firsts)
        ran = {round(entry["tick"] / TICK) for entry in begun}
        skipped, again = list[int](), set[int]()
        for entry in told:
            if entry["event"] == "slots_skipped":
                last = round(datetime.fromisoformat(entry["tick"]).timestamp() / TICK)
                ticks = range(last - entry["count"] + 1, last + 1)
                if entry.get("takeover"):  # a previous leader may have reported them
                    again.update(ticks)
                else:
                    skipped += ticks
        accounted = sorted([*ran, *skipped, *again.difference(skipped)])
        assert accounted == list(range(accounted[0], accounted[-1] + 1))


MakeShop = Callable[[str], Shop]


@pytest.fixture
def make_shop(tmp_path: Path) -> Iterator[MakeShop]:
    with contextlib.ExitStack() as stack:
        yield lambda store: Shop(tmp_path, store, stack)


@pytest.fixture
def file_shop(make_shop: MakeShop, old_store: str) -> Shop:
    """A shop on a SQLite file that is old enough for immediate elections."""
    return make_shop(old_store)


@pytest.fixture
def server_shop(make_shop: MakeShop, old_memcached: Memcached) -> Shop:
    """A shop on memcached."""
    return make_shop(old_memcached.url)


@pytest.fixture
def distant_memcached(old_memcached: Memcached) -> Iterator[str]:
    """The URL of memcached behind a slow link."""
    with slow_link(old_memcached.url) as (url, _):
        yield url


@pytest.fixture
def distant_shop(distant_memcached: str, make_shop: MakeShop) -> Shop:
    """A shop whose processes attempt their leases in rounds."""
    return make_shop(distant_memcached)


@pytest.fixture(params=["server", "file", "distant"])
def shop(request: pytest.FixtureRequest) -> Shop:
    """A shop on each kind of store."""
    made: Shop = request.getfixturevalue(f"{request.param}_shop")
    return made


def pids(entries: Sequence[Entry]) -> set[int]:
    return {entry["pid"] for entry in entries}


def test_processes_share_the_jobs(shop: Shop) -> None:
    jobs = {f"job {number}": {"every": TICK, "seconds": 0.15} for number in range(8)}
    jobs |= {"slow": {"every": TICK, "seconds": 0.7}}
    for _ in range(3):
        shop.open(jobs)
    for job in jobs:
        shop.wait("end", 3, who=job)
    until(lambda: len(pids(shop.entries("begin"))) == 3, "jobs of each process")
    begun = shop.entries("begin")
    assert len({(entry["who"], entry["tick"]) for entry in begun}) == len(begun)
    shop.assert_that_nobody_doubts(begun)
    for job in jobs:
        shop.assert_that_ticks_follow(job)


def test_hundred_simultaneous_jobs_each_run_once(shop: Shop) -> None:
    jobs = {f"job {number}": {"every": 5, "seconds": 0.1, "catch_up": "all"} for number in range(100)}
    for _ in range(5):
        shop.open(jobs, lease_ttl=10.0)  # a busy machine holds up a renewal for more than a second

    def whole() -> list[float]:
        ended = Counter(entry["tick"] for entry in shop.entries("end"))
        return [tick for tick, count in ended.items() if count >= 100]

    # Some processes may not be ready for the first tick, and a busy host may finish only after the next.
    runs = shop.entries("begin", tick=until(whole, "a tick of all jobs")[0])
    assert sorted(entry["who"] for entry in runs) == sorted(jobs)
    shop.assert_that_nobody_doubts(runs)
    until(lambda: len(pids(shop.entries("begin"))) == 5, "jobs of each process")


@pytest.mark.parametrize("shop", ["server", "distant"], indirect=True)
def test_killed_process_is_replaced_mid_job(shop: Shop) -> None:
    jobs = {"bill": {"every": TICK, "seconds": 3600}, "drain": {"every": TICK}}
    two = {each.popen.pid: each for each in (shop.open(jobs, lease_ttl=2.5) for _ in range(2))}
    (first,) = shop.wait("begin", who="bill")
    killed = two.pop(first["pid"])
    killed.kill()
    again = shop.wait("begin", 2, who="bill")[1]
    (left,) = two.values()
    assert (again["pid"], again["tick"], again["takeover"]) == (left.popen.pid, first["tick"], True)
    assert again["fence"] > first["fence"]
    seen = len(shop.entries("end", who="drain"))
    shop.wait("end", seen + 2, who="drain")
    shop.assert_that_ticks_follow("drain")
    assert left.stop() == 0


def test_no_tick_is_lost_when_each_process_is_killed_in_turn(file_shop: Shop) -> None:
    jobs = {"bill": {"every": TICK, "seconds": 0.2, "catch_up": "all"}}
    open_now = {each.popen.pid: each for each in (file_shop.open(jobs, lease_ttl=1.0) for _ in range(2))}
    for round_number in range(1, 4):
        runner = file_shop.wait("begin", 3 * round_number, who="bill")[-1]["pid"]
        if runner in open_now:
            open_now.pop(runner).kill()
        process = file_shop.open(jobs, lease_ttl=1.0)
        open_now[process.popen.pid] = process
    seen = len(file_shop.entries("end", who="bill"))
    file_shop.wait("end", seen + 2, who="bill")
    file_shop.assert_that_ticks_follow("bill")


def test_sigterm_hands_running_jobs_to_another_process(file_shop: Shop) -> None:
    jobs = {"bill": {"every": TICK, "seconds": 3600}}
    one = file_shop.open(jobs)
    (first,) = file_shop.wait("begin")
    other = file_shop.open(jobs)
    assert one.stop() == 0
    assert len(file_shop.entries("slot_interrupted")) == 1
    again = file_shop.wait("begin", 2)[1]
    assert (again["tick"], again["takeover"], again["pid"]) == (first["tick"], True, other.popen.pid)


def test_job_that_ignores_stop_dies_with_the_process(file_shop: Shop) -> None:
    process = file_shop.open({"bill": {"every": TICK, "work": "ignore", "seconds": 3600}}, grace=0.2)
    file_shop.wait("begin")
    process.popen.terminate()
    status, output = process.result()
    assert status == 124
    assert "/bill: the job did not stop in time" in output


@pytest.mark.parametrize(
    ("work", "end", "reason"),
    [
        ("succeed", "slot_done", None),
        ("leave", "slot_failed", "RuntimeError: the job has called sys.exit(3)"),
        ("panic", "slot_failed", "PanicException: index out of bounds"),
        ("interrupt", "slot_interrupted", "the job has raised KeyboardInterrupt"),
    ],
)
def test_failing_job_does_not_affect_others(file_shop: Shop, work: str, end: str, reason: str | None) -> None:
    process = file_shop.open({"bill": {"every": TICK}, "leaver": {"every": TICK, "work": work}})
    ended = file_shop.wait(end, 2, who="leaver")
    assert {entry.get("reason") for entry in ended} == {reason}
    file_shop.wait("slot_done", len(file_shop.entries("slot_done", who="bill")) + 2, who="bill")
    assert process.stop() == 0


def test_failed_tick_is_retried_by_another_process(file_shop: Shop) -> None:
    process = file_shop.open({"bill": {"every": NEVER, "work": "fail", "on_error": "retry"}})
    file_shop.order("bill", trigger="now")
    first = file_shop.wait("begin")[0]  # it may have tried again already
    other = file_shop.open({"bill": {"every": NEVER, "on_error": "retry"}})
    (done,) = file_shop.wait("slot_done")
    (again,) = file_shop.entries("begin", pid=other.popen.pid)
    assert (again["tick"], again["takeover"]) == (first["tick"], True)
    assert done["pid"] == other.popen.pid
    assert process.stop() == 0


def test_failed_tick_is_done_by_default(file_shop: Shop) -> None:
    file_shop.open({"bill": {"every": TICK, "work": "fail"}})
    failed = file_shop.wait("slot_failed", 3)
    assert {entry["reason"] for entry in failed} == {"ValueError: out of stock"}
    assert len({entry["tick"] for entry in failed}) == len(failed)


@pytest.mark.parametrize("shop", ["server", "distant"], indirect=True)
def test_trigger_and_pause_a_job(shop: Shop) -> None:
    jobs = {"bill": {"every": NEVER}, "drain": {"every": TICK}}
    for _ in range(2):
        shop.open(jobs)
    shop.order("bill", trigger="one")
    shop.wait("begin", who="bill")
    shop.order("bill", trigger="two")
    shop.wait("end", 2, who="bill")
    shop.order("drain", paused=True)
    skipped = shop.wait("slots_skipped", 3, who="drain", reason="the group is paused")
    assert len({entry["tick"] for entry in skipped}) == len(skipped)
    shop.order("drain", paused=False)
    seen = len(shop.entries("begin", who="drain"))
    shop.wait("begin", seen + 1, who="drain")
    assert len(shop.entries("begin", who="bill")) == 2
    shop.assert_that_ticks_follow("drain")


def test_ticks_missed_in_an_outage_are_caught_up(make_shop: MakeShop, own_memcached: Memcached) -> None:
    own_memcached.backdate_first_use()
    until(lambda: int(own_memcached.stats()["uptime"]) > 5, "an older memcached")
    shop = make_shop(own_memcached.url)
    processes = [shop.open({"bill": {"every": TICK, "catch_up": "all"}}, lease_ttl=1.0) for _ in range(2)]
    shop.wait("end", 2)
    own_memcached.freeze()
    for process in processes:
        process.line("waiting for the store")
    ended, silent = len(shop.entries("end")), now()
    until(lambda: now() > silent + 5 * TICK, "some ticks")
    own_memcached.thaw()
    shop.wait("end", ended + 4)
    for process in processes:
        process.line("the store is reachable again")
        output = [
            text for line in process.lines for text in ("waiting for the store", "is reachable again") if text in line
        ]
        assert all(
            one != other for one, other in itertools.pairwise(output)
        )  # a busy host may have caused an outage too
    shop.assert_that_ticks_follow("bill")


def test_jobs_on_a_healthy_server_continue_when_another_is_down(make_shop: MakeShop) -> None:
    with Memcached() as one, Memcached() as two:
        one.backdate_first_use()
        two.backdate_first_use()
        until(lambda: int(two.stats()["uptime"]) > 5, "older servers")
        shop = make_shop(f"memcached://{one.address},{two.address}")
        jobs = {f"job {number}": {"every": TICK, "catch_up": "all"} for number in range(6)}
        for _ in range(2):
            shop.open(jobs, lease_ttl=1.0)
        for job in jobs:
            shop.wait("end", who=job)
        with contextlib.closing(open_register(shop.store)) as register:
            first = register.shard(f"{shop.group}/job 0")
            assert isinstance(first, MemcachedRegister)
            there = [job for job in jobs if register.shard(f"{shop.group}/{job}") is first]
        gone = one if first.port == one.port else two
        gone.freeze()
        seen = {job: len(shop.entries("end", who=job)) for job in jobs}
        for job in jobs.keys() - there:
            shop.wait("end", seen[job] + 3, who=job)
        gone.thaw()
        for job in jobs:
            shop.wait("end", seen[job] + 5, who=job)
            shop.assert_that_ticks_follow(job)


def test_wiped_store_loses_no_tick(make_shop: MakeShop, own_memcached: Memcached) -> None:
    own_memcached.backdate_first_use()
    until(lambda: int(own_memcached.stats()["uptime"]) > 5, "an older memcached")
    shop = make_shop(own_memcached.url)
    for _ in range(2):
        shop.open({"bill": {"every": TICK, "catch_up": "all"}}, lease_ttl=1.0)
    shop.wait("end", 2)
    own_memcached.restart()
    seen = len(shop.entries("end"))
    shop.wait("end", seen + 4)
    shop.assert_that_ticks_follow("bill", lost=True)


def test_async_job_is_cancelled_on_sigterm(file_shop: Shop) -> None:
    jobs = {"bill": {"every": TICK, "work": "sleep", "seconds": 3600}}
    process = file_shop.open(jobs)
    file_shop.wait("begin")
    assert process.stop() == 0
    (cancelled,) = file_shop.entries("cancelled")
    assert cancelled["left"] > 0
    assert len(file_shop.entries("slot_interrupted")) == 1
    file_shop.open(jobs)
    assert file_shop.wait("begin", 2)[1]["takeover"]


@pytest.mark.parametrize("shop", ["file", "distant"], indirect=True)
def test_busy_process_leaves_jobs_to_others(shop: Shop) -> None:
    jobs = {f"job {number}": {"every": NEVER, "seconds": 1.0} for number in range(5)}
    processes = [shop.open(jobs, threads=1) for _ in range(2)]
    for job in jobs:
        shop.order(job, trigger="now")
    for job in jobs:
        shop.wait("end", who=job)
    for process in processes:
        mine = [e["event"] for e in shop.entries("begin") + shop.entries("end") if e["pid"] == process.popen.pid]
        assert mine
    spans = {process.popen.pid: 0 for process in processes}
    for line in shop.path.read_bytes().splitlines():
        entry = json.loads(line)
        spans[entry["pid"]] += {"begin": 1, "end": -1}.get(entry["event"], 0)
        assert spans[entry["pid"]] in (0, 1)
    assert len(shop.entries("begin")) == 5


def test_forked_child_of_a_job_exits_silently(file_shop: Shop) -> None:
    process = file_shop.open({"bill": {"every": TICK, "work": "fork"}})
    file_shop.wait("slot_done", 3, pid=process.popen.pid)
    assert pids(file_shop.entries("slot_done")) == {process.popen.pid}
    assert pids(file_shop.entries("begin")) == {process.popen.pid}
    assert not any(entry["takeover"] for entry in file_shop.entries("begin"))
    assert process.stop() == 0


class CountingRegister(Register):
    """Records the requests to another register."""

    def __init__(self, inner: Register) -> None:
        self.inner, self.asked = inner, list[str]()

    def shard(self, name: str) -> Register:
        return self

    def identity(self) -> str:
        return self.inner.identity()

    def _ask(self, what: str) -> Register:
        self.asked.append(what)
        return self.inner

    def read(self, name: str) -> Cell | None:
        return self._ask("read").read(name)

    def version(self, name: str) -> Any | None:
        return self._ask("version").version(name)

    def versions(self, names: Sequence[str]) -> list[Any | None]:
        return self._ask("versions").versions(names)

    def swap(self, name: str, data: bytes, expected: Any | None) -> Any | None:
        return self._ask("swap").swap(name, data, expected)

    def remembers(self, seconds: float) -> bool:
        return self._ask("remembers").remembers(seconds)

    def names(self) -> None:
        return None

    def close(self) -> None:
        self.inner.close()


def test_hundred_idle_jobs_cost_one_thread_and_one_request_per_second(old_memcached: Memcached, tmp_path: Path) -> None:
    with contextlib.closing(open_register(old_memcached.url)) as inner:
        register = CountingRegister(inner)
        jobs = {f"job {number}": {"cron": f"{number % 60} 3 29 2 *"} for number in range(100)}
        options = {"store": register, "lease_ttl": 10.0, "announce": False}  # announcing costs the same for any jobs
        scheduler = make(Diary(tmp_path / "diary"), jobs, f"shop {uuid.uuid4().hex}", **options)
        before = set(threading.enumerate())
        with scheduler:
            until(lambda: all(inner.versions(list(scheduler.jobs))), "records of all jobs")
            until(lambda: len(set(threading.enumerate()) - before) == 1, "the renewer's end")

            until(lambda: register.asked[-2:] == ["versions"] * 2, "the end of what the elections asked")
            # The server's count is bounded by ours, and ours by the elapsed time.
            begun, calls, first = now(), len(register.asked), old_memcached.stats()
            until(lambda: len(register.asked) >= calls + 4, "four questions")
            last, calls, seconds = old_memcached.stats(), len(register.asked) - calls, now() - begun
            assert len(set(threading.enumerate()) - before) == 1
        assert calls <= seconds + 2
        assert int(last["cmd_get"]) - int(first["cmd_get"]) <= 100 * (calls + 1)  # the first may have been under way
        assert last["cmd_set"] == first["cmd_set"]
