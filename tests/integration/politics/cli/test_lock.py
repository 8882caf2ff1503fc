"""`politics lock`, with real processes where it is about processes, signals or terminals."""

import contextlib
import os
import pty
import re
import select
import signal
import socket
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from discovery.signals import SignalQueue
from election import Lock, StoreUnavailable, look, open_register
from election.stores.default_store import default_store
from election.stores.memcached.register import MemcachedRegister
from election.stores.sqlite.register import SQLiteRegister
from politics.cli import leased_command, lock
from politics.cli.lock import SignalWaiting
from tests.support import warm
from tests.support.commands import Result, politics
from tests.support.processes import ROOT, python, state, suspend
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, SOON, until

POLITICS = Path(sys.executable).with_name("politics")
TTL = 20.0
"""Seconds. No busy machine holds up a renewal for as long."""
LATE = ("--ttl", "6")
"""Where the lease ends: a sixth of it, a second, is what a busy machine has to kill a command in time."""
SHORT = ("--ttl", "3")
"""Where somebody waits for the end of a lease, and nothing need be in time."""
HELLO = "echo ready; read _"

# Dates its file every few milliseconds for as long as it lives; it and its child ignore SIGTERM.
STUBBORN = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
file = open(sys.argv[1] + "/" + ("parent" if os.fork() else "child"), "w")
os.write(1, b"ready\\n")
while True:
    os.utime(file.fileno())
    time.sleep(0.005)
"""


def alive(pid: int) -> bool:
    """Whether a process of this id runs; one that is dead and not yet buried does not."""
    return state(Path(f"/proc/{pid}/stat")) not in "ZX"


def children(pid: int) -> set[int]:
    """The processes that this one has started, and that run."""
    listed = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return set(filter(alive, map(int, listed)))


class Locks:
    """Runs of `politics lock` around one store, an SQLite file that is old enough to be believed."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.path = folder, folder / "store.db"
        self.url = f"sqlite:///{self.path}"
        self.register = open_register(self.url)
        self.register.identity()
        with contextlib.closing(sqlite3.connect(self.path)) as db, db:
            db.execute("UPDATE store SET born = born - 1000")
        self.running: list[subprocess.Popen[str]] = []

    def command(self, *command: str, options: tuple[str, ...] = (), name: str = "x") -> list[str]:
        """The words of one run."""
        return [str(POLITICS), "lock", name, "--store", self.url, "--ttl", str(TTL), *options, "--", *command]

    def start(self, *command: str, options: tuple[str, ...] = (), ready: bool = True) -> subprocess.Popen[str]:
        """Start one, and wait until its command says "ready"."""
        run = warm.Popen(
            self.command(*command, options=options),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.running.append(run)
        assert run.stdout is not None
        if ready:
            assert run.stdout.readline().strip() == "ready"
        return run

    def run(self, *command: str, options: tuple[str, ...] = ()) -> Result:
        """Run one to its end, in this process."""
        return politics(*self.command(*command, options=options)[1:])

    def deadline(self, name: str = "x") -> float:
        """When the present holder's lease ends, by the wall clock of this machine."""
        record = look(self.register, name)
        assert record is not None
        return (record.at_ms + 0.99 * record.ttl_ms) / 1000

    def end(self) -> None:
        """End what still runs; its watchdog ends the command."""
        for run in self.running:
            run.send_signal(signal.SIGCONT)
            run.kill()
            run.communicate()
        self.register.close()


@pytest.fixture
def locks(tmp_path: Path) -> Iterator[Locks]:
    """A store, and runs that end with the test."""
    made = Locks(tmp_path)
    yield made
    made.end()


@pytest.mark.parametrize(
    ("command", "status"),
    [
        (("sh", "-c", "exit 0"), 0),
        (("sh", "-c", "exit 3"), 3),
        (("sh", "-c", "kill -9 $$"), 137),
        (("no-such-program",), 127),
        (("/etc/passwd",), 126),
    ],
)
def test_the_exit_status_is_that_of_the_command(locks: Locks, command: tuple[str, ...], status: int) -> None:
    """As a shell tells it: 128 + n after a signal, 126 and 127 for what cannot be run."""
    assert locks.run(*command).status == status


@pytest.mark.parametrize(
    ("script", "status", "said"),
    [
        ("echo ran $1\n", 0, ""),
        ("#!/bin/sh\r\necho ran\r\n", 127, r"there is no '/bin/sh\r', which its first line names"),
        ("\x7fELF\0\0\0", 126, "Exec format error"),
    ],
    ids=["no first line", "written on Windows", "of another machine"],
)
def test_a_script_runs_as_with_flock(locks: Locks, script: str, status: int, said: str) -> None:
    """What cannot be run is not there for execve(2), although people see the file."""
    path = locks.folder / "script"
    path.write_text(script, newline="")
    path.chmod(0o755)
    ended = subprocess.run(locks.command(str(path), "once"), capture_output=True, text=True, timeout=DEADLINE)
    assert ended.returncode == status
    assert ended.stdout == ("" if status else "ran once\n")
    assert said in ended.stderr


def test_a_frozen_program_says_that_it_cannot_watch_a_command(locks: Locks, monkeypatch: pytest.MonkeyPatch) -> None:
    """In one that PyInstaller has made, the command was killed as soon as it had begun, without a word."""
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    ended = locks.run("true")
    assert (ended.status, "has no Python that could watch the command: use `with Lock" in ended.err) == (126, True)


def test_the_command_finds_the_fence_and_the_name_in_its_environment(locks: Locks) -> None:
    """$POLITICS_FENCE is what the record says, and it grows from holder to holder."""
    fences, said = [], locks.folder / "said"
    for _ in range(2):
        locks.run("sh", "-c", f"echo $POLITICS_FENCE $POLITICS_LOCK > {said}")
        fence, name = said.read_text().split()
        assert name == "x"
        fences.append(int(fence))
    record = look(locks.register, "x")
    assert record is not None
    assert fences[0] < fences[1] == record.fence


def test_one_at_a_time_and_the_next_one_when_it_ends(locks: Locks) -> None:
    """While one runs, another that tries once gets status 75, and one that waits runs after it."""
    holder = locks.start("sh", "-c", HELLO)
    late = locks.run("touch", str(locks.folder / "never"), options=("--wait", "0"))
    assert (late.status, (locks.folder / "never").exists()) == (75, False)
    assert re.search(r"x is held by \S+:\d+ \(fence \d+\)", late.err)
    patient = locks.start("echo", "at last", options=("--wait", "20"), ready=False)
    assert patient.stderr is not None
    assert "waiting for x" in patient.stderr.readline()
    holder.communicate("\n")
    assert patient.communicate(timeout=DEADLINE)[0] == "at last\n"
    assert (holder.returncode, patient.returncode) == (0, 0)


@pytest.mark.parametrize(
    ("outer", "inner", "status"),
    [
        ((), (), 75),
        ((), ("--wait", "60", "--once-per", "1d", "--quiet"), 75),
        (("-n", "1"), ("-n", "1"), 75),
        (("--shared",), (), 75),
        (("-n", "2"), ("-n", "2"), 0),
        (("--shared",), ("--shared",), 0),
    ],
)
def test_a_command_that_takes_its_own_lock_again_does_not_wait_for_itself(
    locks: Locks, outer: tuple[str, ...], inner: tuple[str, ...], status: int
) -> None:
    """It is refused with the reason, also with another lock in between, unless several may have the lock."""
    between = locks.command(*locks.command("echo", "done", options=inner), name="y")
    run = locks.start(*between, options=outer, ready=False)
    said, complaints = run.communicate(timeout=DEADLINE)
    assert (run.returncode, said) == (status, "" if status else "done\n")
    assert ("x: the `politics lock` that has started this command holds it" in complaints) is bool(status)


def test_a_program_under_a_lock_does_not_wait_for_it(locks: Locks) -> None:
    """A `Lock` is the same lock. The one of another store is free."""
    program = "import sys; from election import Lock; Lock('x', store=sys.argv[1]).acquire().resign(); print('free')"
    run = locks.start(sys.executable, "-c", program, locks.url, ready=False)
    assert "WaitsForItself: x: the `politics lock`" in run.communicate(timeout=DEADLINE)[1]
    other = locks.start(sys.executable, "-c", program, "memory://", options=SHORT, ready=False)
    assert other.communicate(timeout=DEADLINE)[0] == "free\n"


def test_a_daemon_waits_for_the_lock_under_which_it_was_started(locks: Locks) -> None:
    """It has a session of its own, and gets the lock when the command has ended."""
    daemon = " ".join(locks.command("touch", str(locks.folder / "done")))
    holder = locks.start("sh", "-c", f"setsid sh -c '{daemon} 2>{locks.folder}/said' & {HELLO}")
    said = locks.folder / "said"
    until(lambda: said.exists() and "waiting for x" in said.read_text(), "the daemon that waits")
    holder.communicate("\n")
    until((locks.folder / "done").exists, "the work of the daemon")


CRON = ("--wait", "0"), ("--wait", "0", "--hold", "60"), ("--wait", "0", "--once-per", "1d"), ("--once-per", "1d")


@pytest.mark.parametrize("options", CRON[1:], ids=" ".join)
def test_a_short_job_that_four_machines_start_within_a_second_runs_once(locks: Locks, options: tuple[str, ...]) -> None:
    """With a minimum hold, or once per day; whoever comes second finds the lease held, or that it has run well."""
    log, go = locks.folder / "log", threading.Barrier(4)
    log.touch()

    def machine(number: int) -> subprocess.Popen[str]:
        go.wait(DEADLINE)
        threading.Event().wait(number * 0.3)  # as crons do: this is the fault, not a wait for something
        return locks.start("sh", "-c", f"echo {number} >> {log}", options=options, ready=False)

    with ThreadPoolExecutor(4) as pool:
        runs = list(pool.map(machine, range(4)))
    if "--hold" in options:
        until(lambda: sum(run.poll() is None for run in runs) == 1, "the end of all but the one that holds")
        holder = next(run for run in runs if run.poll() is None)
        until(lambda: log.read_text() and not children(holder.pid), "the end of the job")
        holder.terminate()  # ends the hold
    statuses = sorted(run.wait(DEADLINE) for run in runs)
    assert len(log.read_text().split()) == 1
    assert statuses[0] == 0
    assert set(statuses[1:]) <= {75, 77}
    assert "--hold" not in options or set(statuses[1:]) == {75}
    assert "--wait" in options or set(statuses[1:]) == {77}


def test_without_a_hold_a_short_job_runs_on_each_machine(locks: Locks) -> None:
    """What `--wait 0` alone does: they do not overlap, and each of them runs."""
    assert [locks.run("true", options=CRON[0]).status for _ in range(3)] == [0, 0, 0]


def test_a_lease_is_held_for_the_minimum_time(locks: Locks) -> None:
    """Longer than the ttl, and after the command has ended; the status is the command's."""
    begun, statuses = time.monotonic(), set()
    holder = locks.start("sh", "-c", "echo ready; exit 3", options=(*SHORT, "--hold", "4"))
    while holder.returncode is None:
        statuses.add(locks.run("true", options=(*SHORT, "--wait", "0")).status)
        with contextlib.suppress(subprocess.TimeoutExpired):
            holder.wait(0.3)
    assert holder.returncode == 3
    assert time.monotonic() - begun >= 4
    assert 75 in statuses
    assert locks.run("true", options=("--wait", "0")).status == 0


@pytest.mark.parametrize("how", ["SIGTERM", "resign"])
def test_a_hold_ends_when_somebody_wants_it(locks: Locks, how: str) -> None:
    """A signal, or a request to hand over; the status is the command's all the same."""
    holder = locks.start("sh", "-c", "echo ready", options=("--hold", "1h"))
    until(lambda: not children(holder.pid), "the end of the command")
    if how == "resign":
        assert politics("resign", "x", "--store", locks.url).status == 0
    else:
        holder.terminate()
    assert holder.wait(DEADLINE) == 0
    assert locks.run("true", options=("--wait", "0")).status == 0


def test_what_could_not_be_started_is_not_held(locks: Locks) -> None:
    """Another machine may have the program."""
    assert locks.run("no-such-program", options=("--hold", "1h")).status == 127
    assert locks.run("true", options=("--wait", "0")).status == 0


def test_once_per_skips_after_success_only(locks: Locks) -> None:
    """A run that failed is tried again; one that ended well is not, until the time is over; others carry its date."""
    once = ("--once-per", "1d")
    assert locks.run("false", options=once).status == 1
    assert locks.run("true", options=once).status == 0
    skipped = locks.run("touch", str(locks.folder / "never"), options=once)
    assert (skipped.status, (locks.folder / "never").exists()) == (77, False)
    assert re.search(r"x is not run: a run that began \d+ s ago has ended well", skipped.err)
    assert locks.run("false").status == 1
    assert locks.run("true", options=once).status == 77
    record = look(locks.register, "x")
    assert record is not None
    assert 0 <= time.time() * 1000 - record.note["ran_ms"] < DEADLINE * 1000
    until(lambda: locks.run("true", options=("--once-per", "0.1s")).status == 0, "a run after the time")


LINES = [
    line
    for page in ("docs/cron.md", "docs/cli.md")
    for line in re.findall(r"^ {4}0 3 \* \* \* +(.+)$", (ROOT / page).read_text(), re.MULTILINE)
]


@pytest.mark.parametrize("line", LINES)
def test_a_line_for_cron_runs_once_and_the_others_have_nothing_to_mail(locks: Locks, line: str) -> None:
    """As the documentation has it, on two machines, with the few variables that cron sets."""
    for name in ("report", "make-report"):
        (locks.folder / name).write_text("#!/bin/sh\necho reported\n")
        (locks.folder / name).chmod(0o700)
    line = line.replace("/srv/venv/bin", str(POLITICS.parent)).replace("/srv", str(locks.folder))
    line = re.sub(r"--servers \S+", f"--store {locks.url}", line)
    assert locks.url in line, "the test must not ask the server of the example"
    ended = []
    for machine in ("first", "second"):
        variables = {"HOME": f"/{machine}", "PATH": f"{POLITICS.parent}:{locks.folder}:/usr/bin:/bin"}
        done = subprocess.run(["/bin/sh", "-c", line], env=variables, capture_output=True, text=True, timeout=DEADLINE)
        ended.append((done.returncode, done.stdout, done.stderr))
    assert ended == [(0, "reported\n", ""), (77, "", "")]


def test_quiet_says_what_goes_wrong(locks: Locks, capsys: pytest.CaptureFixture[str]) -> None:
    """And not that another one has the lease, nor that it waits for it."""
    locks.start("sh", "-c", HELLO)
    refused = locks.run("true", options=("--wait", "0", "--quiet"))
    assert (refused.status, refused.err) == (75, "")
    with SignalQueue() as signals:
        waiting = SignalWaiting(signals, once=False, quiet=True)
        waiting.tell("x", None)
        waiting.tell("x", StoreUnavailable("it is down"))
    assert capsys.readouterr().err == "politics: waiting for the store: it is down\n"


@pytest.mark.parametrize("option", ["--once-per", "--hold"])
def test_quiet_says_that_an_earlier_run_hangs(locks: Locks, option: str) -> None:
    """Otherwise nobody would hear that nothing has run since."""
    locks.start("sh", "-c", HELLO)
    options = ("--wait", "0", "--quiet", option)
    assert locks.run("true", options=(*options, "1d")).err == ""
    until(lambda: "this run is left out" in locks.run("true", options=(*options, "0.1s")).err, "a complaint")


def test_it_is_said_each_time_that_no_store_is_named(locks: Locks, monkeypatch: pytest.MonkeyPatch) -> None:
    """Then it counts on this machine alone, and another user has a file of his own. Who names a file knows that."""
    monkeypatch.setenv("HOME", str(locks.folder))
    for variable in ("POLITICS_STORE", "XDG_STATE_HOME"):
        monkeypatch.delenv(variable, raising=False)
    default = Path(default_store().removeprefix("sqlite:///"))
    default.parent.mkdir(parents=True)
    default.symlink_to(locks.path)  # an old one, so that nobody has to wait
    words, said = (
        ("lock", "x", "--ttl", TTL, "--once-per", "1d", "--", "true"),
        "so this counts for this user on this machine alone",
    )
    ended = [politics(*words), politics(*words), politics(*words, POLITICS_STORE=locks.url)]
    assert [(each.status, each.out, each.err.count(said)) for each in ended] == [(0, "", 1), (77, "", 1), (77, "", 0)]
    assert said not in locks.run("true").err


def test_a_run_that_was_stopped_has_not_ended_well(locks: Locks) -> None:
    """Although its command made the best of it."""
    run = locks.start("sh", "-c", "trap 'exit 0' TERM; echo ready; while :; do sleep 0.01; done")
    politics("resign", "x", "--store", locks.url)
    assert run.wait(DEADLINE) == 124
    assert locks.run("true", options=("--once-per", "1d")).status == 0


def test_a_command_that_takes_too_long_is_asked_to_stop(locks: Locks) -> None:
    """As timeout(1) does it, whatever the status of the command; the next one may run at once."""
    slow = locks.start("sh", "-c", "trap 'exit 0' TERM; echo ready; sleep 60 & wait", options=("--time-limit", "0.5s"))
    assert "its time limit is over" in slow.communicate(timeout=DEADLINE)[1]
    assert slow.returncode == 124
    assert locks.run("true", options=("--wait", "0", "--time-limit", "1m")).status == 0


def test_a_command_that_does_not_stop_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    """When its grace is over, although the lease is renewed."""
    monkeypatch.setattr(leased_command, "GRACE", 0.3)
    stubborn = "trap '' TERM; while :; do sleep 0.01; done"
    with SignalQueue(signal.SIGCHLD) as signals, Lock("x", store="memory://stubborn", ttl=600.0) as term:
        assert leased_command.run_while(term, 600.0, ["sh", "-c", stubborn], {}, signals, 0.1) == 124


def test_as_many_at_once_as_there_are_permits(locks: Locks) -> None:
    """Each of them holds a lease of its own."""
    options = ("-n", "2", "--wait", "0")
    for _ in range(2):
        locks.start("sh", "-c", HELLO, options=options)
    assert locks.run("true", options=options).status == 75
    assert set(locks.register.names() or ()) == {"x/0", "x/1"}


def test_systemd_hears_that_it_waits_and_lives(locks: Locks, monkeypatch: pytest.MonkeyPatch) -> None:
    """`politics@.service` is of a type whose programs say so, and systemd kills those that do not."""
    locks.start("sh", "-c", HELLO)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(DEADLINE)
        manager.bind(str(locks.folder / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", str(locks.folder / "notify"))
        monkeypatch.setenv("WATCHDOG_USEC", "200000")
        locks.start("true", ready=False)
        assert [manager.recv(99) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1])
def test_signals_are_passed_on(locks: Locks, number: signal.Signals) -> None:
    """What `politics lock` is sent arrives at the command, which decides what to make of it."""
    name = number.name.removeprefix("SIG")
    run = locks.start("sh", "-c", f"trap 'exit 7' {name}; echo ready; while :; do sleep 0.01; done")
    run.send_signal(number)
    assert run.wait(DEADLINE) == 7


def test_a_signal_ends_the_waiting_at_once(locks: Locks) -> None:
    """Ctrl-C is prompt while somebody else holds the lease."""
    locks.start("sh", "-c", HELLO)
    waiting = locks.start("echo", "never", ready=False)
    assert waiting.stderr is not None
    waiting.stderr.readline()
    waiting.send_signal(signal.SIGINT)
    assert waiting.wait(DEADLINE) == 130


@pytest.mark.parametrize("how", ["", "set -m;"])
def test_what_the_command_leaves_running_ends_with_it(locks: Locks, monkeypatch: pytest.MonkeyPatch, how: str) -> None:
    """When the next holder begins, nothing of the earlier one is there any more, also in a process group of its own."""
    monkeypatch.setattr(leased_command, "GRACE", 0.1)
    left = locks.folder / "left"
    ended = locks.run("bash", "-c", f"{how} sleep 60 >/dev/null 2>&1 & echo $! > {left}")
    assert not alive(int(left.read_text()))
    assert "what the command has left running in the background is ended" in ended.err


def test_a_run_is_recorded_before_what_it_left_running_has_ended(locks: Locks, monkeypatch: pytest.MonkeyPatch) -> None:
    """The store may fail, or the machine, while that is waited for, and another one would repeat the run."""
    monkeypatch.setattr(leased_command, "GRACE", 0.1)
    left, seen = locks.folder / "left", list[tuple[int, bool]]()
    script = f"sleep 60 & echo $! > {left}; exit 3"
    with SignalQueue(signal.SIGCHLD) as signals, Lock("x", store="memory://left", ttl=600.0) as term:
        leased_command.run_while(
            term,
            600.0,
            ["sh", "-c", script],
            {},
            signals,
            None,
            lambda n: seen.append((n, alive(int(left.read_text())))),
        )
    assert seen == [(3, True)]


AS_ANOTHER = pytest.param("su -s /bin/sh nobody -c", marks=pytest.mark.skipif(os.geteuid() != 0, reason="su asks"))


@pytest.mark.parametrize("fate", ["stopped", "killed"])
@pytest.mark.parametrize("program", ["timeout 60 sh -c", AS_ANOTHER])
def test_what_has_a_process_group_of_its_own_ends_with_the_script(locks: Locks, program: str, fate: str) -> None:
    """timeout(1) makes one for its command, and su(1) a session, so a signal to that of the script is not enough."""
    pid = locks.folder / "pid"
    run = locks.start("sh", "-c", f"{program} 'sleep 60 & echo $! >&3; echo ready; wait' 3> {pid}; true")
    inner = int(pid.read_text())
    run.terminate() if fate == "stopped" else run.kill()
    run.wait(DEADLINE)
    until(lambda: not alive(inner), "the end of the inner command")


def test_what_the_command_leaves_running_may_finish(locks: Locks) -> None:
    """As the `tee` of bash's `exec > >(tee log)`, which writes the last lines when the script has ended."""
    log = locks.folder / "log"
    ended = locks.run("bash", "-c", f"exec > >(sleep 0.1; cat > {log}); echo all")
    assert (ended.status, ended.err, log.read_text()) == (0, "", "all\n")


def test_a_lease_that_cannot_be_renewed_asks_the_command_to_stop(locks: Locks) -> None:
    """The whole group gets SIGTERM while the lease still lasts, and the exit status says why it stopped."""
    script = "trap 'echo $EPOCHREALTIME; exit 0' TERM; echo ready; sleep 60 & wait"
    run = locks.start("bash", "-c", script, options=LATE)
    with contextlib.closing(sqlite3.connect(locks.path, isolation_level=None)) as db:
        db.execute("BEGIN IMMEDIATE")
        asked, said = run.communicate(timeout=DEADLINE)
        assert float(asked) < locks.deadline()
    assert run.returncode == 124
    assert "not renewed" in said


@pytest.mark.parametrize("fate", ["unrenewed", "stopped", "killed"])
def test_nothing_of_a_stubborn_command_outlives_the_lease(locks: Locks, fate: str) -> None:
    """Parent and child ignore SIGTERM; both are gone in time, also if `politics lock` itself is stopped or killed."""
    run = locks.start(sys.executable, "-c", STUBBORN, str(locks.folder), options=LATE)
    beats = [locks.folder / name for name in ("parent", "child")]
    until(lambda: all(beat.exists() for beat in beats), "both processes")
    with contextlib.closing(sqlite3.connect(locks.path, isolation_level=None)) as db:
        if fate == "unrenewed":
            db.execute("BEGIN IMMEDIATE")
        elif fate == "stopped":
            suspend(run)
        else:
            run.kill()
            run.wait(DEADLINE)
        deadline = locks.deadline()
        until(lambda: time.time() > deadline + 0.1, "the deadline")
    assert max(beat.stat().st_mtime for beat in beats) < deadline
    run.send_signal(signal.SIGCONT)
    assert run.wait(DEADLINE) == (-signal.SIGKILL if fate == "killed" else 124)


def test_a_holder_that_was_killed_is_replaced_by_one_that_tries_once(locks: Locks) -> None:
    """Coming again and again, and never staying, is enough: a dead holder does not keep everybody out for ever."""
    locks.start("sh", "-c", HELLO, options=SHORT).kill()
    tries = []

    def try_once() -> bool:
        threading.Event().wait(0.2)  # as a cron does
        tries.append(locks.run("true", options=("--wait", "0", *SHORT)).status)
        return tries[-1] == 0

    until(try_once, "a try that succeeds")
    assert set(tries[:-1]) <= {75}


def test_a_holder_that_is_asked_to_hand_over_stops_its_command(locks: Locks) -> None:
    """`politics resign` reaches the command as SIGTERM."""
    run = locks.start("sh", "-c", "trap 'exit 0' TERM; echo ready; while :; do sleep 0.01; done")
    assert politics("resign", "x", "--store", locks.url).status == 0
    assert run.wait(DEADLINE) == 124


def test_a_store_that_does_not_answer_has_a_status_of_its_own(locks: Locks, monkeypatch: pytest.MonkeyPatch) -> None:
    """Who tries once can tell that nobody was asked from that somebody else runs."""
    monkeypatch.setattr(lock, "BLIP", 0.1)
    locks.url = "memcached://127.0.0.1:1"
    run = locks.run("true", options=("--wait", "0"))
    assert (run.status, "127.0.0.1:1" in run.err) == (69, True)


@pytest.mark.parametrize(
    "options", [("--store-timeout", "0.2s"), ("--once-per", "0.2s"), ("--wait", "0.2")], ids=" ".join
)
def test_a_store_that_stays_away_is_given_up(
    locks: Locks, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    """It is said at once that it is waited for, also with --quiet: cron would start one more each time."""
    monkeypatch.setattr(lock, "BLIP", 0.1)
    locks.url = "memcached://127.0.0.1:1"
    run = locks.run("true", options=(*options, "--quiet"))
    first, last = run.err.splitlines()
    assert run.status == 69
    assert first.startswith("politics: waiting for the store: memcached at 127.0.0.1:1 did not answer")
    assert last.startswith("politics: memcached at 127.0.0.1:1 did not answer")


def test_a_store_that_is_just_restarted_is_waited_for(locks: Locks, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also by those who try once. Otherwise the job of this hour would be left out on all machines."""
    store, pause = Memcached(), SignalWaiting.pause

    def start_meanwhile(waiting: SignalWaiting, seconds: float) -> None:
        if not store.runs:
            store.start()
        pause(waiting, seconds)

    monkeypatch.setattr(SignalWaiting, "pause", start_meanwhile)
    monkeypatch.setattr(MemcachedRegister, "remembers", lambda *_: True)  # or else the end of a lease is waited for
    locks.url = f"{store.url}?timeout={SOON:g}"
    try:
        assert (locks.run("true", options=("--wait", "0")).status, store.runs) == (0, True)
    finally:
        store.stop()


def test_a_lease_whose_answer_was_lost_is_used(locks: Locks, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise all machines would take it for that of another one, and leave the job out."""
    swap, lost = SQLiteRegister.swap, list[str]()

    def lose_first(register: SQLiteRegister, name: str, data: bytes, expected: Any) -> Any:
        answer = swap(register, name, data, expected)
        if not lost:
            lost.append(name)
            raise StoreUnavailable("the answer was lost")
        return answer

    assert locks.run("true").status == 0
    monkeypatch.setattr(SQLiteRegister, "swap", lose_first)
    assert (locks.run("true", options=("--wait", "0")).status, lost) == (0, ["x"])


def test_a_store_that_comes_back_is_used(locks: Locks) -> None:
    """Who waits says once what is waited for, and runs the command when the store answers; Ctrl-C ends such a wait."""
    store = Memcached()
    locks.url = f"{store.url}?timeout={SOON:g}"
    interrupted, patient = (locks.start("echo", "at last", options=SHORT, ready=False) for _ in range(2))
    for run in (interrupted, patient):
        assert run.stderr is not None
        assert "waiting for the store: memcached at 127.0.0.1" in run.stderr.readline()
    interrupted.send_signal(signal.SIGINT)
    assert interrupted.wait(DEADLINE) == 130
    with store:
        said, complaints = patient.communicate(timeout=DEADLINE)
    assert (patient.returncode, said) == (0, "at last\n")
    assert complaints.count("waiting for the store") == 0


@pytest.mark.parametrize(
    "option",
    ["--wait=-1", "--wait=nan", "--permits=0", "--ttl=0", "--ttl=x", "--hold=x", "--once-per=0", "--store-timeout=0"],
)
def test_numbers_that_make_no_sense_are_wrong_usage(locks: Locks, option: str) -> None:
    """Exit status 2, and the message names what it is about."""
    run = locks.run("true", options=(option,))
    assert run.status == 2
    assert option.removeprefix("--").split("=")[0] in run.err


class Terminal:
    """An interactive shell on a terminal of its own."""

    def __init__(self, folder: Path) -> None:
        self.text = ""
        self.pid, self.file = pty.fork()
        if not self.pid:
            os.chdir(folder)
            os.execvpe("bash", ["bash", "--norc", "--noediting", "-i"], os.environ | {"PS1": "$ ", "TERM": "dumb"})

    def type(self, text: str) -> None:
        """Press keys."""
        os.write(self.file, text.encode())

    def see(self, pattern: str) -> re.Match[str]:
        """Wait until it appears on the screen, after what was seen before."""

        def seen() -> re.Match[str] | None:
            if select.select([self.file], [], [], 0)[0]:
                self.text += os.read(self.file, 4096).decode(errors="replace")
            return re.search(pattern, self.text)

        match = until(seen, f"{pattern} on the screen")
        self.text = self.text[match.end() :]
        return match

    def end(self) -> None:
        """Hang up."""
        os.kill(self.pid, signal.SIGKILL)
        os.close(self.file)
        os.waitpid(self.pid, 0)


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    """A shell that is hung up after the test."""
    shell = Terminal(tmp_path)
    yield shell
    shell.end()


def test_on_a_terminal_the_command_is_in_the_foreground(locks: Locks, terminal: Terminal) -> None:
    """It reads what is typed, Ctrl-C goes to it, and the shell has its terminal back afterwards."""
    script = locks.folder / "ask.sh"
    # It waits in a builtin: dash loses a signal that comes while it starts a program.
    script.write_text('echo "name?"; read name; echo "hello $name"; read _\n')
    # In parentheses the shell does not take the terminal back by itself.
    terminal.type(f"({' '.join(locks.command('sh', 'ask.sh'))}; echo status=$?; read line; echo $line | tr a-z A-Z)\n")
    terminal.see(r"name\?")
    terminal.type("Ada\n")
    terminal.see("hello Ada")
    terminal.type("\x03")
    terminal.see("status=130")
    terminal.type("back again\n")
    terminal.see("BACK AGAIN")


def test_who_tries_a_line_by_hand_hears_that_it_counts(locks: Locks, terminal: Terminal) -> None:
    """Otherwise nobody would know why the first night is left out."""
    terminal.type(f"{' '.join(locks.command('true', options=('--quiet', '--once-per', '1d')))}\n")
    terminal.see(r"x: this run counts, so there is no other one for 21 h 36 min")


def test_ctrl_z_stops_the_job_and_fg_continues_it(locks: Locks, terminal: Terminal) -> None:
    """As with any job of a shell."""
    script = locks.folder / "ask.sh"
    # What it reads first shows that it has the terminal: before that, a Ctrl-Z may be lost.
    script.write_text('read _; echo "name?"; read name; echo "hello $name"\n')
    terminal.type(" ".join(locks.command("sh", "ask.sh", options=("--ttl", "30"))) + "\ngo\n")
    terminal.see(r"name\?")
    terminal.type("\x1a")
    terminal.see(r"\[1\]\+\s+Stopped")
    terminal.type("fg; echo status=$?\n")
    terminal.see("politics lock")
    terminal.type("Ada\n")
    terminal.see("hello Ada")
    terminal.see("status=0")


STOPPED_AT_BIRTH = """
import os, subprocess, sys
from election.clock import CLOCK_NAME
from politics.ops.command import watchdog
command = [sys.executable, "-I", "-S", watchdog.__file__, str(os.getpid()), CLOCK_NAME]
dog = subprocess.Popen(command, stdin=subprocess.PIPE)
subprocess.run(["sh", "-c", "kill -STOP $$; echo continued"], check=True)
dog.communicate(watchdog.MESSAGE.pack(0, 0.0))
"""


def test_a_command_that_ctrl_z_stops_before_it_begins_is_continued() -> None:
    """By the watchdog, since whoever spawns it is held up until then; the Ctrl-Z is passed on afterwards."""
    with python(STOPPED_AT_BIRTH) as parent:
        assert parent.result() == (0, "continued")


def test_ctrl_z_in_the_first_moments_is_not_lost(locks: Locks, terminal: Terminal) -> None:
    """As soon as the watchdog is there, just before the command begins: the job stops, and goes on."""
    terminal.type(" ".join(locks.command("sh", "-c", "'read _; echo hello'", options=("--ttl", "30"))) + "; echo =$?\n")
    (job,) = until(lambda: children(terminal.pid), "politics lock")
    until(lambda: children(job), "its watchdog")
    terminal.type("\x1a")
    terminal.see(r"\[1\]\+\s+Stopped")
    terminal.type("fg\n")
    terminal.see("echo hello'")  # the shell says what goes on
    terminal.type("go\n")
    terminal.see(r"\nhello\r\n")


def test_a_command_that_is_stopped_after_its_terminal_was_hung_up_goes_on(locks: Locks, terminal: Terminal) -> None:
    """Nobody is left who could continue it, or `politics lock`, which would then stay there for ever."""
    script = '\'trap "" HUP; trap "echo goes on" CONT; tail -f /dev/null & echo pid=$$; while :; do wait; done\''
    terminal.type(" ".join(locks.command("sh", "-c", script, options=("--ttl", "30"))) + "\n")
    pid = int(terminal.see(r"pid=(\d+)")[1])
    (holder,) = children(terminal.pid)
    os.kill(terminal.pid, signal.SIGKILL)
    until(lambda: not alive(terminal.pid), "the end of the shell")
    os.kill(pid, signal.SIGSTOP)
    terminal.see("goes on")
    os.kill(holder, signal.SIGTERM)
    until(lambda: not alive(holder), "its end")


def test_a_job_that_is_stopped_for_longer_than_its_lease_is_killed(locks: Locks, terminal: Terminal) -> None:
    """A stopped command would come back to work without the lease."""
    # What it reads first shows that it has the terminal: before that, a Ctrl-Z may be lost.
    terminal.type(
        " ".join(locks.command("sh", "-c", "'read _; echo pid=$$; read _; echo never'", options=LATE)) + "\ngo\n"
    )
    pid = int(terminal.see(r"pid=(\d+)")[1])
    terminal.type("\x1a")
    terminal.see(r"\[1\]\+\s+Stopped")
    until(lambda: not alive(pid), "the end of the command")
    assert time.time() < locks.deadline()
    terminal.type("fg; echo status=$?\n")
    terminal.see("status=124")
