"""Only a service's main process notifies systemd."""

import contextlib
import socket
import sys
from pathlib import Path

import pytest

from tests.support.processes import running

SERVICE = """
import multiprocessing, sys
from politics.runtime.systemd import ServiceManager
from politics.settings import service_manager

def notify(state):
    ServiceManager(*service_manager()).notify(state)

if __name__ == "__main__":
    notify("READY=1")
    child = multiprocessing.get_context(sys.argv[1]).Process(target=notify, args=["STOPPING=1"])
    child.start()
    child.join()
    notify(f"STATUS=the child exited with {child.exitcode}")
"""


def states_sent_by(folder: Path, *arguments: str | Path) -> list[str]:
    """Run Python with these arguments, and return its notifications."""
    address = str(folder / "notify")
    states = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(address)
        systemd.setblocking(False)
        with running(sys.executable, *arguments, env={"NOTIFY_SOCKET": address}) as process:
            assert process.result()[0] == 0
        with contextlib.suppress(BlockingIOError):
            while True:
                states.append(systemd.recv(100).decode())
    return states


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_child_is_silent(tmp_path: Path, method: str) -> None:
    program = tmp_path / "service.py"
    program.write_text(SERVICE)
    assert states_sent_by(tmp_path, program, method) == ["READY=1", "STATUS=the child exited with 0"]


def test_nested_command_is_silent(tmp_path: Path) -> None:
    lock = ["-m", "politics", "lock", "--store", f"sqlite:///{tmp_path}/leases.db"]
    assert states_sent_by(tmp_path, *lock, "outer", "--", sys.executable, *lock, "inner", "--", "true") == ["READY=1"]
