"""In a program that gevent or eventlet has patched, a lease is renewed although something blocks all greenlets."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from election import look, open_register
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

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
    os.read(0, 1)  # as a driver in C waits: no other greenlet runs
    print("valid:", term.valid)

politics.TokenWorker(store=url, group="driver", lease_ttl=3.0, iteration_length=3600, announce=False).process(work)
"""


@pytest.fixture(params=["sqlite", "one memcached", "two memcacheds"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """A file, a server, and one of several servers."""
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/leases.db"
    else:
        with Memcached() as first, Memcached() as second:
            yield first.url if request.param == "one memcached" else f"{first.url},{second.address}"


@pytest.mark.parametrize("early", ["before", "after"])
@pytest.mark.parametrize("patch", ["gevent", "eventlet"])
def test_a_driver_that_blocks_costs_no_lease(url: str, patch: str, early: str) -> None:
    """Whether the program is patched before or after politics is imported. So no other process does the same work."""
    program = [sys.executable, "-u", "-c", PROGRAM, url, patch, early]  # not a warm one, which has imported politics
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


def test_the_end_of_a_program_waits_for_what_real_threads_do() -> None:
    """They may be in the middle of a switch between greenlets. Python would stop them there, and crash."""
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


def test_a_program_that_patches_sockets_alone_is_told(tmp_path: Path) -> None:
    """A thread cannot use the connection of another one then."""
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
first.start(lambda term: None)  # it is announced by an event loop
second = TokenWorker(store=sys.argv[1], group="second", lease_ttl=1.0)
second.process(lambda term: second.stop())
print("ended")
"""


@pytest.mark.parametrize("patch", ["gevent", "eventlet"])
def test_a_program_waits_for_one_worker_while_another_is_announced(tmp_path: Path, patch: str) -> None:
    """The event loop that announces it is in another greenlet, and so does not stand still."""
    program = [sys.executable, "-c", TWO_WORKERS, f"sqlite:///{tmp_path}/leases.db", patch]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert (ended.stdout.splitlines()[-1:], ended.returncode) == (["ended"], 0), ended.stderr
