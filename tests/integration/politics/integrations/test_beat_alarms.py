"""`celery beat` processes while RabbitMQ blocks publishers, because it is short of memory."""

import contextlib
import json
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.beats import LEADER
from tests.support.commands import politics
from tests.support.processes import Process, python
from tests.support.servers.rabbitmq import RabbitMQ
from tests.support.waiting import STEADY_TTL, until

pytestmark = pytest.mark.nightly

STEP = timedelta(seconds=1)
BLOCKED = "RabbitMQ blocks publishers"
BEAT = f"""
import json, sys
from celery import Celery
from politics.integrations import celery

celery.BROKER_TIMEOUT_SECONDS = 0
celery.HANG_TIMEOUT_SECONDS, size, settings = json.loads(sys.argv[1])
app = Celery("shop")
app.conf.update(result_expires=None, politics_announce=False, politics_catch_up=600, **settings)
app.conf.beat_schedule = {{"bill": {{"task": "bill", "schedule": {STEP.total_seconds()}, "args": ["x" * size]}}}}
app.start(["beat", "-S", "{LEADER}", "-l", "INFO"])
"""
StartBeat = Callable[..., Process]


@pytest.fixture
def broker() -> Iterator[RabbitMQ]:
    with RabbitMQ() as server:
        server.set_memory_alarm(True)
        yield server


@pytest.fixture
def store(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/leases.db"


@pytest.fixture
def start_beat(broker: RabbitMQ, store: str) -> Iterator[StartBeat]:
    with contextlib.ExitStack() as stack:

        def start(hang_timeout: float = 600, size: int = 0) -> Process:
            settings = {"broker_url": broker.url, "politics_store": store, "politics_lease_ttl": STEADY_TTL}
            return stack.enter_context(python(BEAT, json.dumps([hang_timeout, size, settings])))

        yield start


def copies_of_first_ticks(broker: RabbitMQ, count: int = 4) -> list[int]:
    """Read the queue up to a few ticks after the first, and return how often each one has arrived."""
    ticks = Counter[datetime]()

    def has_enough() -> bool:
        if message := channel.basic_get("celery", no_ack=True):
            ticks[datetime.fromisoformat(message.headers["politics_tick"])] += 1
        return len(ticks) > count

    with broker.connection() as connection:
        channel = connection.channel()
        until(has_enough)
    return [ticks[min(ticks) + number * STEP] for number in range(count)]


def test_beat_reports_the_alarm_and_sends_each_tick_once(broker: RabbitMQ, start_beat: StartBeat, store: str) -> None:
    """The alarm outlasts the broker's timeout, because the report takes longer than that."""

    def check() -> str:
        return politics("status", "--check", "shop.beat", "--store", store).out

    beat = start_beat()
    beat.line(BLOCKED)
    until(lambda: BLOCKED in check())
    broker.set_memory_alarm(False)
    assert copies_of_first_ticks(broker) == [1, 1, 1, 1]
    until(lambda: BLOCKED not in check())


def test_task_that_is_too_large_for_the_sockets_buffers_is_sent_once(broker: RabbitMQ, start_beat: StartBeat) -> None:
    beat = start_beat(size=12_000_000)
    beat.line(BLOCKED)
    broker.set_memory_alarm(False)
    assert copies_of_first_ticks(broker, 2) == [1, 1]
    assert not any("skipping" in line for line in beat.lines)


def test_standby_that_takes_over_in_a_long_alarm_adds_one_copy(broker: RabbitMQ, start_beat: StartBeat) -> None:
    for beat in [start_beat(hang_timeout=0), start_beat(hang_timeout=0)]:
        beat.line("stuck: resigning")
    broker.set_memory_alarm(False)
    assert copies_of_first_ticks(broker) == [2, 1, 1, 1]


def test_restart_of_the_broker_in_an_alarm_loses_no_tick(broker: RabbitMQ, start_beat: StartBeat) -> None:
    beat = start_beat()
    beat.line(BLOCKED)
    blocked_at = datetime.now(UTC)
    broker.restart()
    beat.line("sent bill")
    with broker.connection() as connection:
        first = connection.channel().basic_get("celery")
    assert datetime.fromisoformat(first.headers["politics_tick"]) <= blocked_at
    assert copies_of_first_ticks(broker) == [1, 1, 1, 1]


def test_beat_stops_during_an_alarm(start_beat: StartBeat) -> None:
    beat = start_beat()
    beat.line(BLOCKED)
    assert beat.stop() == 0
