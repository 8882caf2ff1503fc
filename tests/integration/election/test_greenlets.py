"""Leases and workers under gevent and eventlet."""

import contextlib
import secrets
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from election import look, open_register
from tests.support.commands import politics
from tests.support.processes import python
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.nightly

PROGRAM = """
import os, sys

url, patch, early = sys.argv[1:]

def patch_all():
    if patch == "gevent":
        from gevent import monkey
        monkey.patch_all()
    else:
        import eventlet
        eventlet.monkey_patch()

if early == "before":
    patch_all()
import politics, election.renewer, politics.worker.token_worker
if early == "after":
    patch_all()

def work(term):
    print("began")
    os.read(0, 1)  # blocks all greenlets, like a C driver
    print("valid:", term.valid)

politics.TokenWorker(store=url, group="driver", lease_ttl=3.0, iteration_length=3600, announce=False).process(work)
"""


@pytest.fixture(params=["sqlite", "one memcached", "two memcacheds"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/leases.db"
    else:
        with Memcached() as first, Memcached() as second:
            yield first.url if request.param == "one memcached" else f"{first.url},{second.address}"


@pytest.mark.real_time(reason="the backup renewer must act in the last half of a 3 s lease, which one pause outlasts")
@pytest.mark.parametrize("early", ["before", "after"])
@pytest.mark.parametrize("patch", ["gevent", "eventlet"])
def test_lease_is_renewed_while_a_c_driver_blocks_all_greenlets(url: str, patch: str, early: str) -> None:
    program = [sys.executable, "-u", "-c", PROGRAM, url, patch, early]  # a warm process would have imported politics
    writes = set[int]()
    with (
        contextlib.closing(open_register(url)) as register,
        subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process,
    ):
        assert process.stdin
        assert process.stdout
        try:
            assert process.stdout.readline() == "began\n"

            def renewed() -> bool:
                record = look(register, "driver")
                writes.add(record.seq if record else 0)
                return len(writes) > 4

            until(renewed, "four renewals, which take longer than a lease")
            process.stdin.write("x")
            process.stdin.flush()
            assert process.stdout.readline() == "valid: True\n"
            process.terminate()
            assert process.wait(DEADLINE) == 0
        finally:
            process.kill()


def test_exit_waits_for_real_threads() -> None:
    """Killing one during a greenlet switch would crash the interpreter."""
    program = """
from gevent import monkey
monkey.patch_all()
from election.runtime.greenlets import is_exiting, real_threads, start_real_thread
real = real_threads()

def work():
    while not is_exiting():
        real.sleep(0.01)
    real.sleep(0.1)
    print("done")

start_real_thread(real, work)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=DEADLINE)
    assert (ended.returncode, ended.stdout) == (0, "done\n")


def test_patching_sockets_without_threads_is_logged_once(tmp_path: Path) -> None:
    program = f"""
from gevent import monkey
monkey.patch_all(thread=False)
from election import Lock
for _ in range(2):
    with Lock("report", store="sqlite:///{tmp_path}/leases.db", ttl=1.0):
        pass
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=DEADLINE, check=True
    )
    assert ended.stderr.count("call monkey.patch_all() without thread=False") == 1


TWO_WORKERS = """
import sys

if sys.argv[2] == "gevent":
    from gevent import monkey
    monkey.patch_all()
else:
    import eventlet
    eventlet.monkey_patch()
from politics import TokenWorker

first = TokenWorker(store=sys.argv[1], group="first", lease_ttl=1.0)
first.start(lambda term: None)  # its mDNS announcer runs an event loop
second = TokenWorker(store=sys.argv[1], group="second", lease_ttl=1.0)
second.process(lambda term: second.stop())
print("ended")
"""


@pytest.mark.parametrize("patch", ["gevent", "eventlet"])
def test_announcers_event_loop_does_not_prevent_a_blocking_worker(tmp_path: Path, patch: str) -> None:
    program = [sys.executable, "-c", TWO_WORKERS, f"sqlite:///{tmp_path}/leases.db", patch]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert (ended.stdout.splitlines()[-1:], ended.returncode) == (["ended"], 0), ended.stderr


ANNOUNCED_SCHEDULER = """
from gevent import monkey
monkey.patch_all()
import asyncio, sys
from politics import Scheduler
jobs = Scheduler(sys.argv[2], store=sys.argv[1])
jobs.every(0.2, name="look")(lambda: print("running loop:", asyncio._get_running_loop(), flush=True))
jobs.run()
"""


def test_announced_scheduler_leaves_the_thread_without_an_event_loop(tmp_path: Path) -> None:
    """Django's ORM raises in a thread that runs one, and async jobs could not start theirs."""
    store = f"sqlite:///{tmp_path}/leases.db"
    name = f"shop-{secrets.token_hex(4)}"
    with python(ANNOUNCED_SCHEDULER, store, name) as process:
        until(lambda: sum("running loop:" in line for line in process.lines) >= 5, "five runs")
        assert {line for line in process.lines if "running loop:" in line} == {"running loop: None"}
        until(lambda: politics("status", "--check", name, "--store", store).status == 0, "the announcement")
