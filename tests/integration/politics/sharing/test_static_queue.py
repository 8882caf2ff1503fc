"""`StaticQueueWorker` processes that are killed, stopped or paused."""

import json
import re
import signal
from collections import Counter
from collections.abc import Callable
from functools import partial

import pytest

from politics.worker.record.attempts import MAX_CRASHES
from tests.support.commands import politics
from tests.support.harness import Event, MakeStage, Process, Stage
from tests.support.programs.bucket_worker import Sharer
from tests.support.servers.memcached import Memcached
from tests.support.waiting import STEADY_TTL, until

pytestmark = pytest.mark.nightly

BUCKETS = 16

Share = Callable[..., Stage]


@pytest.fixture
def share(make_stage: MakeStage) -> Share:
    """A stage whose workers share sixteen buckets, with leases that outlast the test."""
    return partial(
        make_stage, program="tests.support.programs.bucket_worker", buckets=BUCKETS, seconds=0.05, lease_ttl=600.0
    )


def kill(stage: Stage, process: Process) -> Event:
    """Kill a process in the middle of a bucket, and return that bucket's start event."""
    seen = len(stage.events("bucket", who=process.name))
    until(lambda: len(stage.events("bucket", who=process.name)) > seen)
    process.send(signal.SIGKILL)
    process.wait()
    stage.diary.write(process.name, "exit")
    return stage.events("bucket", who=process.name)[-1]


def count(stage: Stage, event: str, slot: int) -> Counter[int]:
    """Count one kind of event per bucket in an iteration."""
    return Counter(each["bucket"] for each in stage.events(event, slot=slot))


def test_all_buckets_finish_and_only_those_of_killed_workers_repeat(share: Share, old_memcached: Memcached) -> None:
    until(lambda: int(old_memcached.stats()["uptime"]) > STEADY_TTL + 5, "a store that rules out an earlier leader")
    stage = share(old_memcached.url, iteration_length=0.8, sticky=True, lease_ttl=STEADY_TTL)
    stage.start(4)
    leader, _ = stage.elected()
    until(lambda: any(each["slot"] > 1 for each in stage.events("done")))  # a busy host may skip iteration 2
    other = next(process for process in stage.processes.values() if process is not leader)
    killed = [kill(stage, other), kill(stage, leader)]
    until(lambda: max(each["slot"] for each in stage.events("done")) > killed[-1]["slot"] + 1)
    twice = {(each["slot"], each["bucket"]) for each in killed}
    slots = sorted({each["slot"] for each in stage.events("bucket")})
    for slot in slots[:-1]:
        assert count(stage, "done", slot).keys() == set(range(BUCKETS)), f"slot {slot}"
        begun = count(stage, "bucket", slot)
        assert {(slot, bucket) for bucket in begun if begun[bucket] > 1} <= twice


def test_paused_worker_loses_its_bucket_and_notices_on_resume(share: Share, old_memcached: Memcached) -> None:
    stage = share(old_memcached.url, seconds=3600.0, lease_ttl=STEADY_TTL, buckets=1, leader_works=False)
    stage.start(3)
    lost = stage.wait("bucket")
    sleeper = stage.processes[lost["who"]]
    asleep = sleeper.send(signal.SIGSTOP)
    again = stage.wait("bucket", after=asleep, slot=lost["slot"], bucket=lost["bucket"])
    assert again["takeover"]
    sleeper.send(signal.SIGCONT)
    over = stage.wait("over", who=sleeper.name, fence=lost["fence"])
    assert not over["valid"]


def test_graceful_stop_returns_only_the_workers_own_bucket(share: Share, old_store: str) -> None:
    stage = share(old_store, buckets=4, seconds=3600.0)
    workers = {worker.name: worker for worker in (stage.thread(kind=Sharer) for _ in range(4))}
    until(lambda: len(stage.events("bucket")) == 4)
    leader = stage.events("elected")[0]["who"]
    other, third, fourth = (name for name in workers if name != leader)
    for name in (other, leader):
        (mine,) = stage.events("bucket", who=name)
        workers[name].stop()
        stage.wait("over", who=name, bucket=mine["bucket"])
    workers[third].seconds = 0.0  # finishes its current bucket, then takes the returned ones
    workers[third].go_on.set()
    again = until(lambda: len(found := stage.events("bucket", takeover=True)) == 2 and found)
    assert {each["who"] for each in again} == {third}
    assert len(stage.events("bucket", who=fourth)) == 1


@pytest.mark.parametrize(("on_error", "times"), [("done", 1), ("retry", 2)])
def test_failed_bucket_follows_on_error(share: Share, old_store: str, on_error: str, times: int) -> None:
    stage = share(old_store, buckets=3, seconds=0.0, on_error=on_error)
    stage.thread(kind=Sharer, fails=1)
    stage.wait("elected")
    until(lambda: stage.record().note["work"] == "done")
    assert count(stage, "bucket", 1) == {0: 1, 1: times, 2: 1}


def test_bucket_that_kills_its_process_is_given_up(share: Share, old_store: str) -> None:
    stage = share(old_store, buckets=3, seconds=0.0, leader_works=False, lease_ttl=STEADY_TTL, iteration_length=600.0)
    stage.thread(kind=Sharer)
    stage.wait("elected")
    for _ in range(MAX_CRASHES):
        (process,) = stage.start(kills=0)
        process.wait()
        stage.diary.write(process.name, "exit")
    stage.start(kills=0)
    until(lambda: stage.record().note["work"] == "done")
    assert count(stage, "bucket", 1) == {0: MAX_CRASHES, 1: 1, 2: 1}


def test_leader_gets_no_buckets_without_leader_works(share: Share, old_store: str) -> None:
    stage = share(old_store, buckets=4, seconds=0.0, leader_works=False)
    stage.thread(kind=Sharer)
    leader = stage.wait("elected")["who"]
    stage.thread(kind=Sharer)
    until(lambda: len(stage.events("done")) == 4)
    assert not stage.events("bucket", who=leader)


def test_status_shows_bucket_holders_and_progress(share: Share, old_store: str) -> None:
    stage = share(old_store, buckets=3, seconds=3600.0)
    worker = stage.thread(kind=Sharer)
    stage.wait("bucket")
    command = ("status", worker.group, "--store", old_store)
    known = until(lambda: (row := json.loads(politics(*command, "--json").out)[0]["buckets"])["items"] and row)
    (name,) = known["hands"]
    assert known == {"items": 3, "done": 0, "hands": {name: [0]}}
    said = until(lambda: "0 of 3" in (said := politics(*command).said) and said)  # a busy leader may time out
    assert "buckets: 0 of 3 done" in said
    assert re.search(f"{name} (leader|works), on bucket 0", said)


def test_worker_with_another_bucket_count_gets_none(
    share: Share, old_store: str, caplog: pytest.LogCaptureFixture
) -> None:
    stage = share(old_store, seconds=0.0, lease_ttl=STEADY_TTL, iteration_length=0.2, sticky=True)
    first = stage.thread(kind=Sharer, buckets=2, seconds=0.5)  # so that a bucket is waiting for another worker
    stage.wait("done", who=first.name)
    other = stage.thread(kind=Sharer, buckets=3)
    until(lambda: "the leader has buckets=2 but this worker has 3" in caplog.text)
    done = len(stage.events("done"))
    until(lambda: len(stage.events("done")) > done + 4, "two more iterations")
    assert not stage.events("bucket", who=other.name)
    first.stop()
    until(lambda: any(count(stage, "done", each["slot"]).keys() == {0, 1, 2} for each in stage.events("done")))
    assert {each["who"] for each in stage.events("done")} == {first.name, other.name}
    last = max(each["slot"] for each in stage.events("bucket", who=first.name))
    assert all(each["slot"] >= last for each in stage.events("bucket", who=other.name))
