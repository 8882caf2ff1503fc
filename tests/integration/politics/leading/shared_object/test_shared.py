"""`Shared` and `politics share`: one process serves an object, and all call it."""

import contextlib
import itertools
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from discovery.errors import CallTimeout, ConnectionLost, NoSuchMethod, NoSuchObject, RequestCanceled
from discovery.remote import within
from election import Event, ask_to_resign, open_register
from politics import Shared
from politics.leading.shared_object.server import ServingTerm
from tests.support import commands
from tests.support.processes import Process, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

TTL = 2.5

COUNTER = """
import os, sys, threading, time
from discovery.errors import ConnectionLost

class Counter:
    def __init__(self):
        self.lock, self.number = threading.Lock(), 0

    def next(self):
        with self.lock:
            self.number += 1
            return self.number, os.getpid()

    def hang(self):
        print("hangs", flush=True)
        time.sleep(3600)
"""
SERVER = """
def server():
    print("made", flush=True)
    return Counter()
"""
CLIENT = """
def client(counter):
    while True:
        try:
            number, pid = counter.next()
        except ConnectionLost as exc:  # the server was killed in this very call
            print("lost", exc.maybe_executed, flush=True)
            continue
        print("counted", number, "at", pid, flush=True)
        time.sleep(0.01)
"""


class Left(Exception):
    """Exits a block without waiting for the other clients."""


class Counter:
    """Counts calls, and can block one."""

    def __init__(self) -> None:
        self.number = 0
        self.begun, self.released = threading.Event(), threading.Event()

    def next(self) -> int:
        self.number += 1
        return self.number

    def wait(self) -> str:
        self.begun.set()
        assert self.released.wait(DEADLINE)
        return "waited"


def write(directory: Path, name: str, *parts: str) -> Path:
    """Write a script for `politics share` from these parts."""
    path = directory / f"{name}.py"
    path.write_text("".join((COUNTER, *parts)))
    return path


def share(path: Path, store: str, *options: str) -> AbstractContextManager[Process]:
    return running(sys.executable, "-m", "politics", "share", path, "--store", store, "--ttl", str(TTL), *options)


def counts(process: Process, pid: int) -> list[int]:
    """Return the numbers that a client has received from the server with this PID."""
    lines = [line.split() for line in tuple(process.lines) if line.startswith("counted") and line.endswith(f" {pid}")]
    return [int(line[1]) for line in lines]


def test_clients_continue_across_server_failovers(old_memcached: Memcached, tmp_path: Path) -> None:
    path = write(tmp_path, f"counter-{os.getpid()}", SERVER, CLIENT)
    with contextlib.ExitStack() as stack:
        left = {
            each.popen.pid: each for each in (stack.enter_context(share(path, old_memcached.url)) for _ in range(3))
        }
        for end in (signal.SIGKILL, signal.SIGTERM, signal.SIGINT):
            server = until(
                lambda: next((pid for pid, each in left.items() if all(counts(p, pid) for p in left.values())), 0)
            )
            counted = list(itertools.chain(*(counts(each, server) for each in left.values())))
            assert len(set(counted)) == len(counted)
            left[server].popen.send_signal(end)
            status = left.pop(server).popen.wait(DEADLINE)
            assert status == {signal.SIGKILL: -9, signal.SIGTERM: 143, signal.SIGINT: 130}[end]
        assert not left


def test_client_waits_for_a_server_from_another_file(old_store: str, tmp_path: Path) -> None:
    client, server = write(tmp_path, "client", CLIENT), write(tmp_path, "server", SERVER)
    with share(client, old_store, "--name", "counter") as user:
        user.line("counter: waiting for a server: no process")
        with share(server, old_store, "--name", "counter") as provider:
            user.line(f" at {provider.popen.pid}")
            said = len(user.lines)
            assert provider.stop() == 0
        until(lambda: any("counter: waiting for a server" in line for line in user.lines[said:]))


def test_unreachable_store_is_not_reported_as_a_missing_server(tmp_path: Path) -> None:
    with share(write(tmp_path, "counter", CLIENT), "memcached://127.0.0.1:1") as user:
        user.line("counter: waiting for a server: no response from the store")


def test_server_stays_until_the_last_client_exits(old_store: str, tmp_path: Path) -> None:
    called = tmp_path / "called"
    once = f"def client(counter):\n    while not os.path.exists({str(called)!r}): time.sleep(0.01)\n"
    with share(write(tmp_path, "counter", SERVER, once), old_store) as process:
        with Shared("counter", store=old_store, lease_ttl=TTL) as counter:
            assert counter.next() == (1, process.popen.pid)
            called.touch()
            process.line("counter: serving until")
            assert counter.next() == (2, process.popen.pid)
        assert process.result()[0] == 0


def test_call_that_may_have_been_executed_is_not_retried(old_store: str, tmp_path: Path) -> None:
    path = write(tmp_path, "counter", SERVER)
    with Shared("counter", store=old_store, lease_ttl=TTL) as counter, contextlib.ExitStack() as stack:
        first = stack.enter_context(share(path, old_store))
        for end in (signal.SIGKILL, signal.SIGSTOP):
            first.line("made")
            second = stack.enter_context(share(path, old_store))
            failed = in_background(counter.hang)
            first.line("hangs")
            first.popen.send_signal(end)
            error = failed()
            assert isinstance(error, ConnectionLost)
            assert error.maybe_executed
            assert "hang may have been executed" in str(error)
            assert counter.next() == (1, second.popen.pid)
            first = second


def in_background(work: Callable[[], object]) -> Callable[[], object]:
    """Run `work` in a thread. Return a function that waits for its result or exception."""
    results: list[object] = []

    def run() -> None:
        try:
            results.append(work())
        except Exception as exc:  # noqa: BLE001 - returned to the test
            results.append(exc)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()

    def result() -> object:
        thread.join(DEADLINE)
        return results[0]

    return result


class Group:
    """The candidates for one shared counter, and their election history."""

    def __init__(self, store: str) -> None:
        self.store, self.elected = store, list[str]()

    def share(self, who: str, make: Callable[[], object]) -> Shared:
        def on_event(event: Event) -> None:
            if event.kind == "elected":
                self.elected.append(who)

        return Shared("counter", make, store=self.store, lease_ttl=TTL, on_event=on_event)

    def ask(self) -> None:
        with contextlib.closing(open_register(self.store)) as register:
            assert ask_to_resign(register, "counter")

    def hand_over(self) -> None:
        """Force a new election, which the same process may win."""
        elections = len(self.elected)
        self.ask()
        until(lambda: len(self.elected) > elections)


def test_graceful_handover_loses_no_call(old_store: str) -> None:
    group, first, second = Group(old_store), Counter(), Counter()
    with group.share("first", lambda: first) as counter:
        assert counter.next() == 1
        with contextlib.suppress(Left), group.share("second", lambda: second):
            waiting = in_background(counter.wait)
            assert first.begun.wait(DEADLINE)
            group.ask()
            late = in_background(counter.next)
            assert group.elected == ["first"]
            first.released.set()
            assert waiting() == "waited"
            assert late() in (1, 2)  # 2 on the old server, 1 on the new one
            until(lambda: len(group.elected) > 1)  # until then there is no leader to ask
            while group.elected[-1] == "first":
                group.hand_over()
            assert counter.next() == second.number
            raise Left


def test_object_is_kept_unless_another_process_served_in_between(
    old_store: str, caplog: pytest.LogCaptureFixture
) -> None:
    group, made = Group(old_store), list[Counter]()

    def make() -> Counter:
        made.append(Counter())
        return made[-1]

    with group.share("first", make) as counter:
        assert counter.next() == 1
        group.hand_over()
        assert counter.next() == 2
        assert "new object" not in caplog.text
        with contextlib.suppress(Left), group.share("second", Counter):
            while group.elected[-1] == "first":
                group.hand_over()
            assert counter.next() == 1
            raise Left
        assert counter.next() == 1
    assert len(made) == 2
    assert "new object" in caplog.text


def test_expired_server_rejects_calls_with_its_id() -> None:

    class Term:
        name, valid = "counter", True

    term, counter = Term(), Counter()
    serving = ServingTerm(term, counter, "id")  # type: ignore[arg-type]
    assert serving.call("next", [], {}) == 1
    term.valid = False
    with pytest.raises(NoSuchObject, match="'id'"):
        serving.call("next", [], {})
    with pytest.raises(NoSuchObject, match="'id'"):
        serving.attend()
    assert counter.number == 1


def test_proxy_raises_on_timeout_unknown_method_and_use_after_exit(old_store: str) -> None:
    with Shared("counter", store=old_store, lease_ttl=TTL) as nobody:
        with pytest.raises(CallTimeout, match="serve 'counter'") as failed:
            within(nobody, 0.1).next()
        assert not failed.value.maybe_executed
    served = Counter()
    with Shared("counter", lambda: served, store=old_store, lease_ttl=TTL) as counter:
        with pytest.raises(NoSuchMethod):
            counter.previous()
        with pytest.raises(CallTimeout, match="wait may have been executed"):
            within(counter, 1.0).wait()
        served.released.set()
    with pytest.raises(RequestCanceled, match="has exited"):
        counter.next()


def test_forked_child_must_enter_its_own_shared(old_store: str) -> None:
    made = Shared("counter", Counter, store=old_store, lease_ttl=TTL)
    unserved = Shared("unserved", store=old_store, lease_ttl=TTL)
    with unserved as parents:
        until(lambda: "no process" in unserved._calls.server_status)  # its thread must not be importing during the fork
        child = os.fork()
        if not child:
            try:
                with pytest.raises(RequestCanceled, match="before this process was forked"):
                    within(parents, DEADLINE).next()
                with made as counter:
                    assert counter.next() == 1
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0) == (child, 0)


@pytest.mark.parametrize(
    ("program", "status", "said"),
    [
        ("", 2, "server()"),
        ("1/0", 1, "ZeroDivisionError"),
        ("async def server(): ...", 2, "async"),
        ("def server(): ...\ndef client(it): it.use()", 1, "returned None"),
        ("server = dict\ndef client(it): it['key']", 1, "TypeError"),
    ],
)
def test_invalid_script_is_reported(old_store: str, tmp_path: Path, program: str, status: int, said: str) -> None:
    (tmp_path / "wrong.py").write_text(program)
    result = commands.politics("share", tmp_path / "wrong.py", "--store", old_store, "--ttl", TTL)
    assert result.status == status
    assert said in result.said
