"""`politics status --check`, as Nagios, Icinga and Checkmk run it: where nobody is heard, with the store alone."""

import itertools
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from election import open_register
from politics import Term, TokenWorker
from politics.ops.overview.groups import Rows
from tests.integration.conftest import MakeStage
from tests.support import warm
from tests.support.commands import politics
from tests.support.stores import KINDS
from tests.support.waiting import DEADLINE, until

POLITICS = str(Path(sys.executable).with_name("politics"))
_stores = (f"memory://check{number}" for number in itertools.count(1))


def check(*words: object) -> tuple[int, str]:
    """The exit status and the one line of a check on a machine without multicast."""
    ended = politics("status", "--check", *words, POLITICS_INTERFACES="203.0.113.1")
    assert ended.err == ""
    (line,) = ended.out.splitlines()
    return ended.status, line


@pytest.fixture(params=["sqlite", "memcached", "quorum"])
def own_store(request: pytest.FixtureRequest, old_store: str) -> Iterator[str]:
    """A store in which nobody else has a group."""
    if request.param == "sqlite":
        yield old_store
    else:
        kind = KINDS[request.param].server
        assert kind is not None
        with kind() as server:
            yield server.url


def test_a_check_fails_when_nobody_leads(make_stage: MakeStage, own_store: str) -> None:
    """Not while somebody leads; but when every worker is dead, and when there was never one."""
    stage = make_stage(own_store, lease_ttl=1.0)
    (process,) = stage.start()
    stage.elected()
    group, where = stage.options["group"], ("--store", own_store)
    leads = f"{os.uname().nodename}:{process.pid}"
    assert check(group, *where) == check(*where) == (0, f"OK - {group}: {leads} leads.")
    process.send(signal.SIGKILL)
    dead = (2, f"CRITICAL - {group}: No leader: {leads} fell silent. No member is heard.")
    until(lambda: check(group, *where) == dead, "the end of the lease")
    assert check(*where) == dead
    status, line = check("nobody's", *where)
    assert (status, line.partition(",")[0]) == (2, "CRITICAL - nobody's: The store does not know it")


@pytest.mark.parametrize("on_error", ["done", "retry"])
def test_a_check_tells_of_work_that_fails_again_and_again(on_error: str) -> None:
    """Whether or not a slot is run again. The record says it, so this machine need not hear the workers."""

    class Failing(TokenWorker):
        group, iteration_length, announce = "mailer", 0.1, False

        def perform(self, term: Term) -> None:
            """Fail."""
            raise RuntimeError("the disk is full")

    store = next(_stores)
    worker = Failing(store=store, on_error=on_error)
    worker.start()
    try:
        until(lambda: "mailer: The work has failed" in check("mailer", "--store", store)[1], "the third failure")
        status, line = check("mailer", "--store", store)
        assert (status, line.partition("in a row: ")[2]) == (2, "RuntimeError: the disk is full")
    finally:
        worker.stop()


def test_a_record_tells_that_work_has_outlasted_its_slot() -> None:
    """So that another machine can tell that it hangs."""
    over = threading.Event()

    class Hanging(TokenWorker):
        group, iteration_length, lease_ttl, announce = "mailer", 0.1, 1.0, False

        def perform(self, term: Term) -> None:
            """Hang."""
            over.wait()

    store = next(_stores)
    worker = Hanging(store=store)
    worker.start()
    try:
        register = open_register(store)
        rows = Rows(register, store, ["mailer"], list)

        def outlasted() -> bool:
            (row,) = rows.look()
            return row["state"] == "led" and row["work"] == "running" and row["ends"] < time.time() - 1

        until(outlasted, "a renewal after the end of the slot")
        register.close()
    finally:
        over.set()
        worker.stop()


@pytest.mark.parametrize(
    "words",
    [["--bogus"], ["--store"], ["--json"], ["--store", "pork://"], [" ", "--store", "memory://"]],
)
def test_wrong_usage_is_unknown(words: list[str]) -> None:
    """The status of wrong usage elsewhere would be critical."""
    status, line = check(*words)
    assert (status, line.startswith("UNKNOWN - ")) == (3, True)


def test_a_check_says_what_may_be_missing(tmp_path: Path) -> None:
    """The groups, or the name of the store itself."""
    assert check("--store", next(_stores)) == (3, "UNKNOWN - No group is known: name those to check.")
    ended = politics("status", "--check", "mailer", XDG_STATE_HOME=str(tmp_path), POLITICS_STORE="")
    assert ended.status == 2
    assert ended.out.endswith(" is empty: add --store)\n")


@pytest.mark.parametrize("how", [("--once-per", "1d"), ("--wait", "0", "--hold", "0.01")])
def test_a_check_tells_whether_a_line_of_cron_has_run(old_store: str, how: tuple[str, ...]) -> None:
    """Only a run that has ended well counts."""
    asked = ("report", "--ran-within", "26h", "--store", old_store)
    for command, status in (("false", 2), ("true", 0)):
        warm.run([POLITICS, "lock", "report", *how, "--store", old_store, "--", command], timeout=DEADLINE, check=False)
        assert check(*asked)[0] == status
    assert check(*asked[1:])[0] == 3
    other = warm.run([POLITICS, "lock", "report", "--once-per", "1d", "--store", old_store, "--", "true"], check=False)
    assert other.returncode == (77 if how[0] == "--once-per" else 0), "--hold keeps no other command from running"


def test_a_store_that_never_answers_is_critical() -> None:
    """It accepts connections, and that is all."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        status, line = check("mailer", "--store", f"memcached://127.0.0.1:{server.getsockname()[1]}")
    assert status == 2
    assert line.startswith("CRITICAL - No answer from the store")


def test_a_check_ends_whatever_hangs() -> None:
    """Even if no time-out of the store's library ends the look. A plugin that is killed has said nothing."""
    code = """
import contextlib, threading
from politics.cli import check
check.LIMIT = 0.1
threading.Thread(target=threading.Event().wait).start()
check.check(lambda: contextlib.nullcontext(threading.Event().wait()), ['mailer'])
"""
    ended = warm.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert (ended.returncode, ended.stderr) == (2, "")
    assert ended.stdout == "CRITICAL - No answer from the store within 0.1 s.\n"


def test_a_store_that_takes_long_to_read_is_not_called_silent() -> None:
    """Else a check without names would wake somebody because of thousands of old locks."""
    code = """
import contextlib, threading
from politics.cli import check
class Slow:
    answered = property(lambda _: check.now())
    look = threading.Event().wait
check.LIMIT = 1.0
check.check(lambda: contextlib.nullcontext(Slow()), [])
"""
    ended = warm.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert (ended.returncode, ended.stderr) == (3, "")
    assert ended.stdout.startswith("UNKNOWN - The store has too many leases to read them within 1 s")
