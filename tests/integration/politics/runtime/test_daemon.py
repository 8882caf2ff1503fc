"""A worker as a process: exit, output and systemd notifications."""

import contextlib
import errno
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from election import look, open_register
from election.record import State
from politics import Term, TokenWorker
from politics.runtime.systemd import ServiceManager
from tests.support.processes import python, running
from tests.support.waiting import DEADLINE, until

PROGRAM = """
import sys, threading
from politics import TokenWorker

begun = threading.Event()

class Mailer(TokenWorker):
    group, lease_ttl, iteration_length, announce = "mailer", 600.0, 3600.0, False
    grace = 20.0

    def perform(self, term):
        print("works", flush=True)
        begun.set()
        term.lost.wait()
        term.check()

worker = Mailer(store=sys.argv[1])
"""
AND_EXITS = """
worker.start()
assert begun.wait(60)
"""


@contextlib.contextmanager
def listening(address: str) -> Iterator[socket.socket]:
    """Listen on a notification socket, like systemd."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(DEADLINE)
        manager.bind(address)
        yield manager


def test_interpreter_exit_releases_the_lease(old_store: str) -> None:
    with python(PROGRAM + AND_EXITS, old_store) as process:
        assert process.result()[0] == 0
    with contextlib.closing(open_register(old_store)) as register:
        record = look(register, "mailer")
    assert record is not None
    assert (record.state, record.note["work"]) == (State.OPEN, "running")


@pytest.mark.parametrize(("grace", "then"), [("0.2", ""), ("600.0", "worker.stop(grace=0.2)")])
def test_interpreter_exit_waits_for_one_grace_period(old_store: str, grace: str, then: str) -> None:
    program = PROGRAM.replace("term.lost.wait()", "threading.Event().wait()").replace("20.0", grace)
    with python(program + AND_EXITS + then, old_store) as process:
        code, said = process.result()
    assert (code, "did not stop in time" in said) == (0, True)
    with contextlib.closing(open_register(old_store)) as register:
        record = look(register, "mailer")
    assert record is not None
    assert record.state is State.OPEN


def test_with_block_starts_and_stops_the_worker(old_store: str) -> None:
    terms: list[Term] = []

    class Mailer(TokenWorker):
        group, announce = "block", False

        def perform(self, term: Term) -> None:
            terms.append(term)
            term.lost.wait()

    with Mailer(store=old_store) as worker:
        until(lambda: terms, "the work")
        assert worker.running
    assert not worker.running
    assert not terms[0].valid


def test_election_is_printed_without_logging(old_store: str) -> None:
    for setup, lines in (("", 1), ("import logging; logging.basicConfig(level='INFO')\n", 0)):
        with python(f"{setup}{PROGRAM}worker.process()", old_store) as process:
            process.line("works")
            assert process.stop() == 0
            said = process.result()[1]
        assert said.count("mailer: elected leader (fence ") == 1
        assert said.count("For more, call logging.basicConfig(level=logging.INFO)") == lines


@pytest.mark.parametrize("abstract", [False, True])
def test_systemd_is_notified(old_store: str, tmp_path: Path, abstract: bool) -> None:
    name = f"@{tmp_path}/notify" if abstract else str(tmp_path / "notify")
    program = tmp_path / "program.py"
    program.write_text(PROGRAM + "worker.process()")
    with listening(name.replace("@", "\0")) as manager:
        environment = {"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "400000"}
        with running(sys.executable, program, old_store, env=environment) as process:
            process.line("works")
            assert manager.recv(100) == b"READY=1"
            assert [manager.recv(100) for _ in range(3)] == [b"WATCHDOG=1"] * 3
            process.popen.send_signal(signal.SIGTERM)
            heard = b"WATCHDOG=1"
            while heard == b"WATCHDOG=1":
                heard = manager.recv(100)
            assert heard == b"STOPPING=1"
            assert process.result()[0] == 0


def test_child_of_the_watched_process_pings_the_watchdog(old_store: str, tmp_path: Path) -> None:
    """`uv run` stays alive as the parent, and sends no pings itself."""
    program, name = tmp_path / "program.py", str(tmp_path / "notify")
    program.write_text(PROGRAM + "worker.process()")
    environment = {"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "200000"}
    command = ["sh", "-c", 'WATCHDOG_PID=$PPID exec "$@"', "sh", sys.executable, program, old_store]
    with listening(name) as manager, running(*command, env=environment) as process:
        process.line("works")
        assert [manager.recv(100), manager.recv(100)] == [b"READY=1", b"WATCHDOG=1"]
        assert process.stop() == 0


def test_unreachable_systemd_is_logged_once(monkeypatch: pytest.MonkeyPatch, own_log: pytest.LogCaptureFixture) -> None:

    def refused(*_: object) -> socket.socket:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(socket, "socket", refused)
    manager = ServiceManager("/run/systemd/notify", 30.0, 0)
    manager.notify("READY=1")
    manager.notify("WATCHDOG=1")
    (line,) = [record.getMessage() for record in own_log.records if record.levelname == "WARNING"]
    assert "READY=1" in line
    assert line.endswith("add AF_UNIX to RestrictAddressFamilies=")


def test_watchdog_of_another_process_is_not_pinged(old_store: str, tmp_path: Path) -> None:
    program, name = tmp_path / "program.py", str(tmp_path / "notify")
    program.write_text(PROGRAM + "worker.process()")
    environment = {"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "1000", "WATCHDOG_PID": "1"}
    with listening(name) as manager, running(sys.executable, program, old_store, env=environment) as process:
        process.line("works")
        assert process.stop() == 0
        assert [manager.recv(100), manager.recv(100)] == [b"READY=1", b"STOPPING=1"]
    environment["WATCHDOG_USEC"] = "soon"
    with running(sys.executable, program, old_store, env=environment) as process:
        process.line("works")
        assert process.stop() == 0


ENDS_EARLY = """
import concurrent.futures, logging, sys, threading
from politics import Scheduler, ShardWorker, TokenWorker

logging.basicConfig(level="INFO")
begun, over = threading.Event(), threading.Event()

def work(*_):
    begun.set()
    threading.main_thread().join()
    try:
        concurrent.futures.ThreadPoolExecutor().submit(print)
    except RuntimeError as exc:
        raise ValueError("cannot fetch") from exc  # as libraries do

class Mailer(TokenWorker):
    group = "mailer"
    perform = on_lost = lambda self, term: work()

class Shards(ShardWorker):
    group, shards = "mailer", 1
    perform = lambda self, shard, term: work()

jobs = Scheduler("mailer")
jobs.every(0.5, name="job")(work)
worker = {"worker": Mailer, "shards": Shards}.get(sys.argv[2], lambda **_: jobs)(store=sys.argv[1], announce=False)
if sys.argv[2] == "job":
    worker.configure(store=sys.argv[1])
worker.start()
threading.Thread(target=over.wait).start()  # keeps the process alive
if sys.argv[3:]:
    assert begun.wait(60)
"""


@pytest.mark.parametrize("when", [[], ["begun"]], ids=["immediately", "later"])
@pytest.mark.parametrize(("kind", "lease"), [("worker", "mailer"), ("shards", "mailer/0"), ("job", "mailer/job")])
def test_job_is_handed_over_if_the_main_thread_has_exited(
    old_store: str, kind: str, lease: str, when: list[str]
) -> None:
    with python(ENDS_EARLY, old_store, kind, *when) as process:
        process.line("main thread has exited")
        with contextlib.closing(open_register(old_store)) as register:
            record = until(lambda: (found := look(register, lease)) and found.state is State.OPEN and found)
    assert record.note.get("work") not in ("done", "ran", "failed")
