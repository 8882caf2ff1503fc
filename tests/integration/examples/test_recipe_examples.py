"""The recipes in docs/recipes.md, run with the real libraries."""

import contextlib
import os
import re
import sys
from pathlib import Path

import pytest

from election import look, open_register
from tests.support.processes import ROOT, Process, running
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, until

RECIPES = ROOT / "examples" / "recipes"
BIN = Path(sys.executable).parent
POLITICS = (sys.executable, "-c", "from politics.cli import main; main()")
LOCK_TTL = ("--ttl", "9")
"""`politics lock` stops its command once a renewal is late by a third of the lease, so this outlasts a 2 s stall."""


def leader(store: str, group: str) -> int:
    """Return the leader's pid, or 0 if there is none."""
    with contextlib.closing(open_register(store)) as register:
        record = look(register, group)
    return record.pid if record and record.state == "held" else 0


def successor(store: str, group: str, *processes: Process) -> Process:
    """Wait until one of these processes is the leader, and return it."""
    return until(lambda: next((p for p in processes if p.popen.pid == leader(store, group)), None), "a leader")


def test_docs_page_matches_and_links_the_recipe_files() -> None:
    page, files = (ROOT / "docs/recipes.md").read_text(), [path for path in RECIPES.iterdir() if path.is_file()]
    texts = [re.sub(r'\A""".*?"""\n+', "", path.read_text(), flags=re.DOTALL) for path in files]
    quoted = re.sub(r"^## APScheduler\n.*?(?=^## )", "", page, flags=re.M | re.S)  # its snippet has no file
    assert [code for code in re.findall(r"^```python\n(.*?)^```$", quoted, re.M | re.S) if code not in texts] == []
    linking = page + (ROOT / "docs/monitoring-reference.md").read_text()  # it has the log collector
    assert [path for path in files if f"](../examples/recipes/{path.name})" not in linking] == []


def test_celery_beat_fails_over(tmp_path: Path, old_store: str) -> None:
    with RedisServer() as broker, contextlib.ExitStack() as stack:
        env = {"BROKER": broker.url, "POLITICS_STORE": old_store}
        celery = (sys.executable, "-m", "celery", "--workdir", RECIPES, "-A", "celery_shop")
        beat = (*celery, "beat", "-S", "politics.integrations.celery:LeaderScheduler", "-l", "INFO")
        beats = [stack.enter_context(running(*beat, env=env)) for _ in range(2)]
        worker = stack.enter_context(running(*celery, "worker", "--pool", "solo", "-l", "WARNING", env=env))
        worker.line("tick")
        first = successor(old_store, "shop.beat", *beats)
        first.kill()
        seen = len(worker.lines)
        beats.remove(first)
        successor(old_store, "shop.beat", *beats)
        until(lambda: len(worker.lines) >= seen + 3, "more ticks")
        worker.stop()


def test_rq_cron_fails_over(old_store: str) -> None:
    with RedisServer() as broker, contextlib.ExitStack() as stack:
        cron = (BIN / "rq", "cron", "--path", RECIPES, "--url", broker.url, "rq_cron")
        lock = (*POLITICS, "lock", "shop-cron", "--store", old_store, *LOCK_TTL, "--", *cron)
        locks = [stack.enter_context(running(*lock)) for _ in range(2)]

        def jobs() -> int:
            return int(broker.client.llen("rq:queue:default"))

        until(lambda: jobs() >= 2, "jobs in the queue")
        first = successor(old_store, "shop-cron", *locks)
        first.kill()
        locks.remove(first)
        successor(old_store, "shop-cron", *locks)
        seen = jobs()
        until(lambda: jobs() >= seen + 2, "more jobs")
        # The worker is killed, because its graceful shutdown can block on a pub/sub thread for a minute.
        with running(BIN / "rq", "worker", "--path", RECIPES, "--url", broker.url, "default") as worker:
            worker.line("Job OK")
        locks[0].stop()


def test_huey_consumer_fails_over(tmp_path: Path, old_store: str) -> None:
    consumer = (BIN / "huey_consumer", "huey_shop.huey", "--workers", "1")
    env = {"HUEY_FILE": str(tmp_path / "huey.db"), "PYTHONPATH": f"{RECIPES}{os.pathsep}{ROOT}"}
    lock = (*POLITICS, "lock", "shop-huey", "--store", old_store, *LOCK_TTL, "--", *consumer)
    with running(*lock, env=env) as one, running(*lock, env=env) as other:
        first = successor(old_store, "shop-huey", one, other)
        first.line("polled the bank")
        first.kill()
        second = other if first is one else one
        second.line("polled the bank")
        assert second.popen.poll() is None
        second.stop()


def test_log_lines_reach_the_collector(tmp_path: Path, old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    env = {"POLITICS_STORE": old_store}
    monkeypatch.chdir(tmp_path)
    with running(sys.executable, RECIPES / "one_log.py", env=env):
        with running(sys.executable, RECIPES / "logging_shop.py", env=env) as shop:
            shop.line("the shop is open")
            shop.popen.wait(DEADLINE)
        until(lambda: "INFO root: the shop is open" in (tmp_path / "all.log").read_text())
