"""What programs of this version leave in the folder where they run: leases in a store, and fences."""

import os
import signal
import socket
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

socket.gethostname = lambda: "app1"  # the files name no machine

from election import FenceGuard  # noqa: E402
from politics import TokenWorker  # noqa: E402
from politics.cli import main  # noqa: E402

STORE = "sqlite:///leases.db"


def worker(group: str) -> TokenWorker:
    return TokenWorker(group=group, iteration_length=2.0, lease_ttl=0.5, store=STORE, announce=False)


def done() -> None:
    """The work of slot 1 is done, and the lease is handed over."""
    ended, made = threading.Event(), worker("done")
    made.on_event = lambda event: event.kind == "slot_done" and ended.set()
    made.start(lambda _term: None)
    ended.wait()
    made.stop()


def interrupted() -> None:
    """The leader is killed in slot 1."""
    worker("interrupted").process(lambda _term: os.kill(os.getpid(), signal.SIGKILL))


def lock() -> None:
    """A command has run under a lease."""
    sys.argv = ["politics", "lock", "backup", "--ttl", "0.5", "--store", STORE, "--", "true"]
    main()


def fences() -> None:
    """The largest fence that has had an effect is 1764000000000, in a file and in a table."""
    guard = FenceGuard("ledger")
    with guard.locked(".", 1764000000000):
        pass
    with sqlite3.connect("fences.db") as connection:
        guard.prepare(connection)
        guard.check(connection, 1764000000000)
    connection.close()


STEPS = {step.__name__: step for step in (done, interrupted, lock, fences)}

if __name__ == "__main__":
    if sys.argv[1:]:
        STEPS[sys.argv[1]]()
    else:
        for name in STEPS:  # each in a process of its own, in whose tracebacks no path is
            subprocess.run([sys.executable, "-", name], input=Path("write.py").read_bytes())
