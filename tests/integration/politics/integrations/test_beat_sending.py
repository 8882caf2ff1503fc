"""How one beat sends its ticks to a real broker. The test calls `tick` itself, so nothing happens between its steps."""

import contextlib
import logging
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import Celery

from election.stores.memory import MemoryRegister
from politics.integrations.celery import LeaderScheduler
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import until

STEP = timedelta(seconds=0.2)

MakeBeat = Callable[..., LeaderScheduler]


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[RedisServer]:
    with RedisServer(folder=tmp_path) as server:
        yield server


@pytest.fixture
def store() -> MemoryRegister:
    return MemoryRegister()


@pytest.fixture
def make_beat(broker: RedisServer, store: MemoryRegister, caplog: pytest.LogCaptureFixture) -> Iterator[MakeBeat]:
    """Return a function that makes a beat with one entry, `poll`. Its keywords are Celery settings."""
    caplog.set_level(logging.INFO)
    with contextlib.ExitStack() as stack:

        def make(**settings: Any) -> LeaderScheduler:
            app = Celery("shop", set_as_current=False)
            app.conf.update(
                broker_url=broker.url,
                beat_schedule={"poll": {"task": "poll", "schedule": STEP}},
                result_expires=None,
                politics_store=store,
            )
            app.conf.update(settings)
            return stack.enter_context(contextlib.closing(LeaderScheduler(app)))

        yield make


def tick_until(beat: LeaderScheduler, condition: Callable[[], object]) -> None:
    until(lambda: beat.tick() or condition())


def send_more(beat: LeaderScheduler, broker: RedisServer, count: int = 3) -> None:
    enough = len(broker.tasks()) + count
    tick_until(beat, lambda: len(broker.tasks()) >= enough)


def assert_each_tick_once(tasks: list[dict[str, Any]]) -> None:
    ticks = [datetime.fromisoformat(task["politics_tick"]) for task in tasks]
    assert ticks == [ticks[0] + STEP * number for number in range(len(ticks))]


def test_only_beat_sends_again_after_a_broker_outage(
    make_beat: MakeBeat, broker: RedisServer, caplog: pytest.LogCaptureFixture
) -> None:
    beat = make_beat()
    send_more(beat, broker)
    broker.stop()
    tick_until(beat, lambda: "delayed" in caplog.text)
    broker.start()
    send_more(beat, broker)
    assert_each_tick_once(broker.tasks())


def test_beat_follows_a_failover_of_its_broker(make_beat: MakeBeat, broker: RedisServer) -> None:
    """The old master becomes a replica, which keeps its connections and answers pings, but refuses tasks."""
    with Proxy(broker.port) as address, RedisServer() as successor:
        beat = make_beat(broker_url=f"redis://127.0.0.1:{address.port}")
        send_more(beat, broker)
        successor.follow(broker)
        successor.client.replicaof("no", "one")
        broker.client.replicaof("127.0.0.1", successor.port)
        address.target = successor.port
        send_more(beat, successor)
        assert_each_tick_once(successor.tasks())
