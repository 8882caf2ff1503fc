"""Real `celery beat` processes with a real broker, under failures."""

import contextlib
import json
import logging
import os
import random
import signal
import subprocess
import sys
import threading
from collections import Counter
from datetime import datetime, timedelta
from typing import Any

import pytest
from celery import Celery
from celery.schedules import schedule

from election import open_register
from politics.integrations import celery as politics_celery
from tests.support import warm
from tests.support.beats import LEADER, STEPS, Beats, MakeBeats
from tests.support.beats import broker as broker
from tests.support.beats import make_beats as make_beats
from tests.support.commands import politics
from tests.support.processes import Process, suspend
from tests.support.servers.memcached import Memcached
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import STEADY_TTL, until

pytestmark = pytest.mark.nightly


@pytest.fixture
def beats(make_beats: MakeBeats, old_store: str) -> Beats:
    return make_beats(old_store)


def test_repeated_kills_lose_no_tick(beats: Beats) -> None:
    for _ in range(3):
        beats.start()
    rng = random.Random()
    for _ in range(2):
        victim = beats.sender()
        beats.wait_for_more(rng.randrange(1, 4))
        victim.kill()
        beats.start()
    beats.sender()
    beats.wait_for_more()
    until(lambda: beats.ticks("slow"))
    beats.verify(doubles=beats.changes())


def test_kill_in_the_middle_of_a_large_batch_loses_no_tick(make_beats: MakeBeats, old_store: str) -> None:
    beats = make_beats(old_store, {f"entry {number}": 2.0 for number in range(150)})
    for _ in range(2):
        beats.start()
    until(lambda: beats.broker.client.llen("celery") >= 200, "a third of the second round")
    beats.sender().kill()
    until(lambda: beats.broker.client.llen("celery") >= 450, "another round")
    changes = beats.changes()
    with contextlib.closing(open_register(beats.store)) as register:
        cell = register.read(f"{beats.app}.beat")
    assert cell
    assert len(cell.data) < 512
    ticks = Counter((task["task"], task["politics_tick"]) for task in beats.broker.tasks())
    rounds = sorted({tick for _, tick in ticks})
    for tick in rounds[:-1]:
        assert {name for name, when in ticks if when == tick} == set(beats.steps)
    assert sum(ticks.values()) - len(ticks) <= changes


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "Ctrl-C"])
def test_graceful_stop_hands_over_without_duplicates(beats: Beats, how: signal.Signals) -> None:
    long = '{"politics_lease_ttl": 600.0}'
    for _ in range(2):
        beats.start(settings=long)
    sender = beats.sender()
    beats.wait_for_more()
    sender.popen.send_signal(how)
    assert sender.result()[0] == 0
    last = beats.sender()
    beats.wait_for_more()
    assert last.stop() == 0
    beats.verify(doubles=0)


def test_frozen_beat_duplicates_at_most_one_tick(make_beats: MakeBeats, old_memcached: Memcached) -> None:
    beats = make_beats(old_memcached.url)
    for _ in range(2):
        beats.start()
    paused = beats.sender()
    beats.wait_for_more()
    suspend(paused.popen)
    other = beats.sender(paused)
    beats.wait_for_more()
    paused.popen.send_signal(signal.SIGCONT)
    paused.line("now a standby")
    beats.wait_for_more()
    other.kill()
    beats.sender(other)
    beats.wait_for_more()
    beats.verify(doubles=beats.changes())


def test_resign_command_hands_over(beats: Beats) -> None:
    for _ in range(2):
        beats.start(settings='{"politics_lease_ttl": 600.0}')
    first = beats.sender()
    beats.wait_for_more()
    while beats.sender() is first:  # it is re-elected if the standby stalls
        assert politics("resign", f"{beats.app}.beat", "--store", beats.store).status == 0
    beats.wait_for_more()
    beats.verify(doubles=0)


@pytest.mark.parametrize("with_sender", [False, True], ids=["memcached", "memcached and the sender"])
def test_position_survives_a_store_restart(make_beats: MakeBeats, own_memcached: Memcached, with_sender: bool) -> None:
    beats, settings = make_beats(own_memcached.url), '{"politics_lease_ttl": 2.0}'
    for _ in range(2):
        beats.start(settings=settings)
    sender = beats.sender()
    beats.wait_for_more()

    def looks() -> int:
        return int(own_memcached.stats()["cmd_get"])

    if with_sender:
        suspend(sender.popen)
        before = looks()
        until(lambda: looks() > before + 2, "the other beat, which must know what was sent")
        sender.kill()
    own_memcached.restart()
    beats.start(settings=settings)
    beats.wait_for_more()
    beats.verify(doubles=beats.changes())


def test_ticks_are_caught_up_after_a_broker_outage(beats: Beats, broker: RedisServer) -> None:
    for _ in range(2):
        beats.start(settings=json.dumps({"politics_lease_ttl": STEADY_TTL}))
    beats.wait_for_more()
    for beat in beats.running:
        suspend(beat.popen)
    before = max(beats.ticks("quick"))
    broker.stop()
    for beat in beats.running:
        beat.popen.send_signal(signal.SIGCONT)
    for beat in beats.running:
        beat.line("sending is delayed")
    broker.start()
    beats.wait_for_more(6)
    ticks, step = sorted(set(beats.ticks("quick"))), timedelta(seconds=STEPS["quick"])
    assert ticks[0] <= before + 2 * step  # one may have been sent and then lost with the broker's data
    assert ticks == [ticks[0] + step * n for n in range(len(ticks))]


def test_dead_broker_connection_is_replaced(
    broker: RedisServer, old_store: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(politics_celery, "BROKER_TIMEOUT_SECONDS", 0.5)
    caplog.set_level(logging.INFO)
    with Proxy(broker.port) as proxy:
        url = f"redis://127.0.0.1:{proxy.port}"
        app = Celery("shop", broker=url, backend=url, set_as_current=False)
        app.conf.update(politics_store=old_store, politics_lease_ttl=0.5)
        app.conf.beat_schedule = {"tick": {"task": "tick", "schedule": 1.0}}
        beat = politics_celery.LeaderScheduler(app)
        for _ in range(2):
            caplog.clear()
            until(lambda: beat.tick() or "sent tick" in caplog.text)
            assert broker.client.client_list(_type="pubsub") == []  # no result subscription
            proxy.forget()
        beat.close()


def test_hung_beat_resigns(old_store: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(politics_celery, "HANG_TIMEOUT_SECONDS", 0.5)
    answer, ended = threading.Event(), threading.Event()

    class Silent(schedule):
        def is_due(self, last_run_at: datetime) -> Any:
            answer.wait()
            return super().is_due(last_run_at)

    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(politics_store=old_store, politics_lease_ttl=STEADY_TTL)
    app.conf.beat_schedule = {"tick": {"task": "tick", "schedule": Silent(3600.0, app=app)}}
    beat = politics_celery.LeaderScheduler(app)

    def run() -> None:
        while not ended.is_set():
            beat.tick()
        beat.close()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        until(lambda: "stuck: resigning. It is at test_celery.py" in caplog.text)
        answer.set()
        until(lambda: "now a standby: resigned" in caplog.text)
    finally:
        ended.set()
        answer.set()
        thread.join()


BAD = """
from celery.beat import BeatLazyFunc
bad = {
    "unknown type": {"args": [object()]},
    "headers": {"options": {"headers": ["no mapping"]}},
    "file": {"args": [BeatLazyFunc(open, "/does/not/exist")]},
    "queue": {"options": {"queue": "refused"}},
}
app.conf.beat_schedule = app.conf.beat_schedule | {
    name: {"task": name, "schedule": 0.7, **about} for name, about in bad.items()
}
"""


def test_unsendable_entries_are_skipped(beats: Beats, broker: RedisServer) -> None:
    with (beats.folder / "shop.py").open("a") as file:
        file.write(BAD)
    broker.client.set("refused", "no list")  # makes Redis reject pushes to this queue
    for _ in range(2):
        beats.start()
    beats.wait_for_more(8)
    for beat in beats.running:
        beat.stop()
    text = "".join(beat.result()[1] for beat in beats.running)
    beats.verify(doubles=text.count("now a standby"))  # happens only if the machine stalls
    for name in ("unknown type", "headers", "file", "queue"):
        assert f"{beats.app}.beat: skipping {name}" in text


RECORDING = """
import redis
queue = redis.Redis.from_url(os.environ["BROKER"])
def record(task):
    queue.rpush("done", json.dumps({"task": task.name, "politics_tick": task.request.headers["politics_tick"]}))
for name in app.conf.beat_schedule:
    app.task(record, name=name, bind=True)
"""


def test_failover_between_beats_embedded_in_workers(beats: Beats, broker: RedisServer) -> None:
    with (beats.folder / "shop.py").open("a") as file:
        file.write(RECORDING)
    for number in range(3):
        beats.start("worker", "-B", "--scheduler", LEADER, "--pool", "solo", "-n", f"worker{number}")

    def done() -> list[dict[str, Any]]:
        return [json.loads(entry) for entry in broker.client.lrange("done", 0, -1)]

    def wait_for_more() -> None:
        enough = len(done()) + 5
        until(lambda: len(done()) >= enough, "more tasks that are done")

    wait_for_more()
    first = until(beats.leader)
    parent = int(warm.run(["ps", "-o", "ppid=", "-p", str(first)], capture_output=True, check=True).stdout)
    next(worker for worker in beats.running if worker.popen.pid == parent).stop()
    second = until(lambda: (pid := beats.leader()) != first and pid)
    wait_for_more()
    os.kill(second, signal.SIGKILL)
    until(lambda: beats.leader() not in (0, first, second), "a third beat that sends")
    wait_for_more()
    for worker in beats.running:
        if worker.popen.poll() is None:
            worker.stop()
    # The first beat handed over. Tasks that no worker started are back in the queue.
    beats.verify(doubles=beats.changes() - 1, tasks=done() + broker.tasks())


def test_wrapped_scheduler_supplies_only_the_entries(beats: Beats) -> None:
    settings = '{"politics_lease_ttl": 600.0, "politics_beat_scheduler": "celery.beat:PersistentScheduler"}'
    for number in range(2):
        beats.start("beat", "-S", LEADER, "-s", str(beats.folder / f"schedule{number}"), settings=settings)
    for _ in range(2):
        sender = beats.sender()
        beats.wait_for_more()
        sender.stop()
        beats.start("beat", "-S", LEADER, "-s", str(beats.folder / "schedule0"), settings=settings)
    beats.sender()
    beats.wait_for_more()
    beats.verify(doubles=0)
    assert (beats.folder / "schedule0").exists() or list(beats.folder.glob("schedule0*"))


@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        ('{"politics_lease_ttl": 0}', "lease_ttl must be"),
        ('{"politics_lease_ttl": "long"}', "lease_ttl must be"),
        ('{"politics_catch_up": -1}', "politics_catch_up must be"),
        ('{"politics_catch_up": true}', "politics_catch_up must be"),
        ('{"politics_store": "nonsense://"}', "nonsense"),
        ('{"politics_beat_scheduler": "' + LEADER + '"}', "politics_beat_scheduler must name another scheduler"),
        ('{"politics_group": "' + "x" * 81 + '"}', "80 bytes"),
    ],
)
def test_invalid_settings_fail_at_start_up(beats: Beats, settings: str, sentence: str) -> None:
    beat = Process(*beats.command("beat", "-S", LEADER), env=beats.environment(settings))
    beats.running.append(beat)
    status, text = beat.result()
    assert status != 0
    assert sentence in text


def test_missing_library_names_the_install_command() -> None:
    code = "import sys; sys.modules['celery'] = None; import politics.integrations.celery"
    failed = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)  # a cold interpreter
    assert "pip install celery" in failed.stderr
