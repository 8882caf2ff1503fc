"""How one beat sends its ticks to a real broker. The test calls `tick` itself, so nothing happens between its steps."""

import contextlib
import json
import logging
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from amqp.exceptions import AccessRefused, NotAllowed
from celery import Celery, Task
from celery.beat import BeatLazyFunc, Scheduler
from celery.result import EagerResult
from celery.signals import before_task_publish

from election import look
from election.clock import SystemClock
from election.record import State
from election.stores.memory import MemoryRegister
from politics.health.status import read_status
from politics.health.verdict import Evidence, Severity, verdict, worst_level
from politics.integrations import celery as politics_celery
from politics.integrations.celery import LeaderScheduler
from tests.support.servers.proxy import Proxy
from tests.support.servers.rabbitmq import RabbitMQ
from tests.support.servers.redis import RedisServer
from tests.support.waiting import STEADY_TTL, until

STEP = timedelta(seconds=0.2)

MakeBeat = Callable[..., LeaderScheduler]


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[RedisServer]:
    with RedisServer(folder=tmp_path) as server:
        yield server


@pytest.fixture
def store() -> MemoryRegister:
    return MemoryRegister()


class SkippingClock(SystemClock):
    """The clock by which a beat times its errors, without its lease and schedule. The test can move it forward."""

    skipped = 0.0

    def now(self) -> float:
        return super().now() + self.skipped

    def skip(self, seconds: float) -> None:
        self.skipped += seconds


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SkippingClock:
    clock = SkippingClock()
    monkeypatch.setattr(politics_celery, "SystemClock", lambda: clock)
    return clock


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


@pytest.mark.nightly
@pytest.mark.parametrize(("options", "lost"), [({}, 0), ({"confirm_publish": False}, 1)], ids=["default", "opt-out"])
def test_task_that_rabbitmq_never_reads_is_sent_again(make_beat: MakeBeat, options: dict[str, bool], lost: int) -> None:
    """The broker answers the ping before the second tick, and then reads nothing more from that connection."""
    ticks: list[str] = []

    def before_publish(headers: dict[str, Any], **_: object) -> None:
        ticks.append(headers["politics_tick"])
        if len(ticks) == 2:
            proxy.forget()

    with RabbitMQ() as rabbitmq, Proxy(rabbitmq.port) as proxy, contextlib.ExitStack() as stack:
        before_task_publish.connect(before_publish)
        stack.callback(before_task_publish.disconnect, before_publish)
        beat = make_beat(
            broker_url=f"amqp://127.0.0.1:{proxy.port}",
            broker_transport_options=options,
            politics_lease_ttl=STEADY_TTL,
        )
        tick_until(beat, lambda: len(ticks) >= 4)
        beat.close()
        channel = stack.enter_context(rabbitmq.connection()).channel()
        arrived = [until(lambda: channel.basic_get("celery")).headers["politics_tick"] for _ in range(3)]
    assert arrived[1] == ticks[1 + lost]


@pytest.mark.nightly
@pytest.mark.xdist_group("rabbitmq")
@pytest.mark.parametrize(
    ("url", "error"),
    [("amqp://guest:wrong@{}", AccessRefused), ("amqp://{}/missing", NotAllowed)],
    ids=["password", "virtual host"],
)
def test_login_that_rabbitmq_refuses_ends_beat(
    make_beat: MakeBeat, rabbitmq: RabbitMQ, caplog: pytest.LogCaptureFixture, url: str, error: type[Exception]
) -> None:
    beat = make_beat(broker_url=url.format(f"127.0.0.1:{rabbitmq.port}"), politics_lease_ttl=STEADY_TTL)
    with pytest.raises(error):
        tick_until(beat, lambda: "ACCESS_REFUSED" in caplog.text or "NOT_ALLOWED" in caplog.text)


class Tenants(Scheduler):
    """Sends each tick to two queues, as tenant-schemas-celery sends it to each tenant."""

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        for queue in ("celery", "second"):
            entry.options["queue"] = queue
            entry.options["headers"] = {"tenant": queue}
            super().apply_entry(entry, producer=producer)
            self.after_message()

    def after_message(self) -> None:
        pass


def test_each_message_of_apply_entry_is_sent_with_the_tick(make_beat: MakeBeat, broker: RedisServer) -> None:
    entry = {"task": "poll", "schedule": STEP, "options": {"headers": {"shop": "eu"}}}
    beat = make_beat(beat_scheduler=Tenants, beat_schedule={"poll": entry})
    send_more(beat, broker)
    assert_each_tick_once(broker.tasks())
    assert [task["tenant"] for task in broker.tasks()] == ["celery"] * 3
    assert broker.client.llen("second") == 3
    assert beat.schedule["poll"].options == {"headers": {"shop": "eu"}}


def test_entry_advances_once_although_apply_entry_asks_for_it(make_beat: MakeBeat, broker: RedisServer) -> None:
    class Advancing(Scheduler):
        def apply_entry(self, entry: Any, producer: Any = None) -> None:
            self.apply_async(entry, producer=producer, advance=True)

        def reserve(self, entry: Any) -> Any:
            reserved.append(entry.name)
            return super().reserve(entry)

    reserved: list[str] = []
    send_more(make_beat(beat_scheduler=Advancing), broker)
    assert reserved == ["poll"] * 3


def test_apply_entry_may_read_results_but_beat_subscribes_to_none(make_beat: MakeBeat, broker: RedisServer) -> None:
    class Reading(Scheduler):
        def apply_entry(self, entry: Any, producer: Any = None) -> None:
            results.append(EagerResult("earlier", "paid", "SUCCESS").get())
            super().apply_entry(entry, producer=producer)

    results: list[str] = []
    send_more(make_beat(beat_scheduler=Reading, result_backend=broker.other_url), broker)
    assert results == ["paid"] * 3
    assert broker.client.client_list(_type="pubsub") == []


def test_rejected_tick_is_sent_later(
    make_beat: MakeBeat, broker: RedisServer, caplog: pytest.LogCaptureFixture
) -> None:
    beat = make_beat(politics_lease_ttl=60)
    send_more(beat, broker)
    broker.client.config_set("maxmemory", 1)
    tick_until(beat, lambda: caplog.text.count("Sending due task") >= 5)  # two attempts
    broker.client.config_set("maxmemory", 0)
    send_more(beat, broker)
    assert_each_tick_once(broker.tasks())
    assert "Message Error" not in caplog.text


def test_refused_tenant_costs_the_others_one_duplicate(make_beat: MakeBeat, broker: RedisServer) -> None:
    broker.client.set("second", "no list")
    send_more(make_beat(beat_scheduler=Tenants), broker, 4)
    assert list(Counter(task["politics_tick"] for task in broker.tasks()).values()) == [2, 1, 1]


def test_beat_stops_between_two_messages_when_its_lease_ends(make_beat: MakeBeat, broker: RedisServer) -> None:
    class Deposed(Tenants):
        def after_message(self) -> None:
            assert beat._term
            beat._term.resign()

    beat = make_beat(beat_scheduler=Deposed)
    send_more(beat, broker, 1)
    assert broker.client.llen("second") == 0


def test_requested_handover_waits_for_the_end_of_the_tick(make_beat: MakeBeat, broker: RedisServer) -> None:
    class Asked(Tenants):
        def after_message(self) -> None:
            assert beat._term
            beat._term.ask_to_stop("asked to resign")

    beat = make_beat(beat_scheduler=Asked)
    send_more(beat, broker, 2)
    assert_each_tick_once(broker.tasks())
    assert broker.client.llen("second") == 2


def test_each_message_counts_as_progress(make_beat: MakeBeat, broker: RedisServer, clock: SkippingClock) -> None:
    class Slow(Tenants):
        def after_message(self) -> None:
            silences.append(clock.now() - beat._last_tick_at)
            clock.skip(1000)

    silences: list[float] = []
    beat = make_beat(beat_scheduler=Slow)
    send_more(beat, broker, 1)
    assert len(silences) == 2
    assert max(silences) < 1000


def test_error_of_apply_entry_skips_the_tick(
    make_beat: MakeBeat, broker: RedisServer, caplog: pytest.LogCaptureFixture
) -> None:
    """A retry could double a task, because this scheduler sends without `apply_async`."""

    class Failing(Scheduler):
        def apply_entry(self, entry: Any, producer: Any = None) -> None:
            self.send_task(entry.task, producer=producer, **entry.options)
            raise ConnectionRefusedError("no metrics server")

    send_more(make_beat(beat_scheduler=Failing), broker)
    assert_each_tick_once(broker.tasks())
    assert "ConnectionRefusedError" in caplog.text


@pytest.fixture
def database() -> Iterator[ModuleType]:
    """`django.db`, for one test. If it stayed imported, a later async job would start asgiref's permanent thread."""
    yield pytest.importorskip("django.db")
    del sys.modules["django.db"]


@pytest.mark.parametrize(("has_sent", "failures", "lost"), [(False, 1, 0), (False, 2, 1), (True, 1, 0)])
def test_django_error_is_retried_once_unless_a_message_was_sent(
    make_beat: MakeBeat,
    broker: RedisServer,
    database: ModuleType,
    monkeypatch: pytest.MonkeyPatch,
    has_sent: bool,
    failures: int,
    lost: int,
) -> None:
    ticks: list[str] = []
    closed: list[None] = []
    monkeypatch.setattr(database.connections, "close_all", lambda: closed.append(None))  # Django has no settings here

    class Querying(Scheduler):
        def apply_entry(self, entry: Any, producer: Any = None) -> None:
            ticks.append(entry.options["headers"]["politics_tick"])
            fails = len(ticks) <= failures
            if has_sent or not fails:
                super().apply_entry(entry, producer=producer)
            if fails:
                raise database.OperationalError("the connection is closed")

    send_more(make_beat(beat_scheduler=Querying), broker)
    assert [task["politics_tick"] for task in broker.tasks()] == sorted(set(ticks))[lost:]
    assert len(closed) == failures


def test_own_tick_of_a_scheduler_is_not_called(
    make_beat: MakeBeat, broker: RedisServer, caplog: pytest.LogCaptureFixture
) -> None:
    class Alive(Scheduler):
        def tick(self) -> None:
            pytest.fail("this would send as well")

    beat = make_beat(beat_scheduler=Alive)
    LeaderScheduler(beat.app, lazy=True)  # for Celery's banner
    send_more(beat, broker)
    assert_each_tick_once(broker.tasks())
    assert caplog.text.count("Alive.tick()") == 1


def test_redbeat_is_only_asked_for_entries(make_beat: MakeBeat, broker: RedisServer) -> None:
    class RedBeat(Scheduler):
        __module__ = "redbeat.schedulers"

        def tick(self) -> None:
            pytest.fail("this would send as well")

        def apply_entry(self, entry: Any, producer: Any = None) -> None:
            pytest.fail("RedBeat's tick does not call this either")

    send_more(make_beat(beat_scheduler=RedBeat), broker)
    assert_each_tick_once(broker.tasks())


class Once(Task):
    """Refuses a duplicate, as celery-once does."""

    name = "once"

    def run(self) -> None:
        pass

    def apply_async(self, *_: Any, **__: Any) -> None:
        raise RuntimeError("already queued")


class Idle(Scheduler):
    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        pass


@pytest.mark.parametrize(("scheduler", "keyword"), [(Scheduler, "skipping poll"), (Idle, "did not call apply_async")])
def test_log_does_not_call_an_unsent_task_sent(
    make_beat: MakeBeat, caplog: pytest.LogCaptureFixture, scheduler: type, keyword: str
) -> None:
    beat = make_beat(beat_scheduler=scheduler, beat_schedule={"poll": {"task": "once", "schedule": STEP}})
    beat.app.register_task(Once())
    tick_until(beat, lambda: keyword in caplog.text)
    assert "sent poll" not in caplog.text
    assert ("already queued" in caplog.text) == (scheduler is Scheduler)


def retry(beat: LeaderScheduler, store: MemoryRegister) -> None:
    """Let a beat without a broker win the lease and give it up once."""
    record = look(store, "shop.beat")
    fence = record.fence if record else 0

    def has_stepped_back() -> bool:
        record = look(store, "shop.beat")
        return record is not None and record.fence > fence and record.state is State.OPEN

    tick_until(beat, has_stepped_back)


def level(store: MemoryRegister) -> Severity:
    """Return what `politics status --check` says of a record that has just been written."""
    status = read_status("shop.beat", look(store, "shop.beat"), written=0.0, now=0.0)
    return worst_level(verdict(status, 0.0, Evidence(required=True)))


def test_outage_is_logged_once_a_minute_and_at_its_end(
    make_beat: MakeBeat, broker: RedisServer, store: MemoryRegister, clock: SkippingClock, own_log: Any
) -> None:
    beat = make_beat()
    broker.stop()
    retry(beat, store)
    own_log.clear()
    for _ in range(2):
        retry(beat, store)
    assert own_log.messages == []
    clock.skip(60)
    retry(beat, store)
    assert len(own_log.messages) == 1
    broker.start()
    send_more(beat, broker)
    assert own_log.text.count("the delay is over") == 1


@pytest.mark.real_time(reason="a pause would count as part of the outage")
def test_outage_is_a_warning_and_then_critical(
    make_beat: MakeBeat, broker: RedisServer, store: MemoryRegister, clock: SkippingClock
) -> None:
    beat = make_beat()
    broker.stop()
    levels = []
    for seconds in (0, 5, 10, 15, 30):
        clock.skipped = seconds
        retry(beat, store)
        levels.append(level(store))
    assert levels == [Severity.OK, Severity.WARNING, Severity.WARNING, Severity.WARNING, Severity.CRITICAL]
    broker.start()
    send_more(beat, broker)
    assert level(store) is Severity.OK


def test_standby_forgets_an_outage_that_another_beat_has_ended(
    make_beat: MakeBeat, broker: RedisServer, store: MemoryRegister, clock: SkippingClock
) -> None:
    first, second = make_beat(), make_beat()
    broker.stop()
    retry(first, store)
    broker.start()
    send_more(second, broker)
    second.close()
    clock.skip(60)
    broker.stop()
    retry(first, store)
    assert level(store) is Severity.OK


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ({"options": {"queue": "refused"}}, Severity.CRITICAL),
        ({"task": "once"}, Severity.WARNING),
        ({"args": [BeatLazyFunc(open, "/does/not/exist")]}, Severity.WARNING),
    ],
    ids=["by the broker", "by the task", "by an argument"],
)
def test_skipped_ticks_are_critical_only_if_the_broker_refused_them(
    make_beat: MakeBeat,
    broker: RedisServer,
    store: MemoryRegister,
    clock: SkippingClock,
    caplog: pytest.LogCaptureFixture,
    entry: dict[str, Any],
    expected: Severity,
) -> None:
    broker.client.set("refused", "no list")
    beat = make_beat(beat_schedule={"poll": {"task": "poll", "schedule": STEP, **entry}})
    beat.app.register_task(Once())
    for _ in range(5):
        caplog.clear()
        tick_until(beat, lambda: "skipping poll" in caplog.text or clock.skip(1))
        clock.skip(10)
    beat.close()
    assert level(store) is expected


SENTRY = """
import json
import sentry_sdk
from celery import Celery, signals
from celery.beat import Scheduler
from celery.schedules import crontab, schedstate
from sentry_sdk.integrations.celery import CeleryIntegration
from sentry_sdk.transport import Transport
from politics.integrations.celery import LeaderScheduler

check_ins, tasks = [], []

class InMemory(Transport):
    def capture_envelope(self, envelope):
        check_ins.extend(item.payload.json["check_in_id"] for item in envelope.items if item.type == "check_in")

class Fast(crontab):  # Sentry takes no interval below a minute
    def is_due(self, last):
        now = 5 * self.now().timestamp()
        return schedstate(int(now) > int(5 * last.timestamp()), (1 - now % 1) / 5)

@signals.after_task_publish.connect
def record(headers, **_):
    tasks.append(headers)

def send_three(scheduler):
    app = Celery("shop", broker="memory://")
    app.conf.update(politics_store="memory://", beat_schedule={"poll": {"task": "poll", "schedule": Fast()}})
    beat = scheduler(app)
    while len(tasks) < 3:
        beat.tick()
    beat.close()
    print(json.dumps({"tasks": tasks, "check_ins": check_ins}))
    tasks.clear()
    check_ins.clear()

integrations = [CeleryIntegration(monitor_beat_tasks=True)]
options = {"integrations": integrations, "auto_enabling_integrations": False, "release": "1"}
sentry_sdk.init("http://key@localhost/1", transport=InMemory, **options)
send_three(Scheduler)
send_three(LeaderScheduler)
"""


def test_sentry_checks_in_as_under_plain_beat() -> None:
    """Sentry patches Celery for good, so it gets a process of its own."""
    finished = subprocess.run([sys.executable, "-c", SENTRY], capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr
    plain, ours = map(json.loads, finished.stdout.splitlines())
    assert [task["sentry-monitor-check-in-id"] for task in ours["tasks"]] == ours["check_ins"]
    assert len(ours["check_ins"]) == len(plain["check_ins"]) == 3
    assert len({task["sentry-trace"].partition("-")[0] for task in ours["tasks"]}) == 3
    assert set(ours["tasks"][0]) == {*plain["tasks"][0], "politics_tick"}
