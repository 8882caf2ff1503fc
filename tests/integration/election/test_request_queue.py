"""Green threads take turns at a store's connection."""

import subprocess
import sys

import pytest

from tests.support.waiting import DEADLINE

BUSY_THREADS = """
import sys
import eventlet
eventlet.monkey_patch(**{sys.argv[1]: True})
from election.request_queue import RequestQueue, call_with_deadline, queue_deadline

queue = RequestQueue()
turns = []

def send_requests(name):
    for _ in range(3):
        with queue:
            turns.append(name)
            eventlet.sleep(0)  # waits for the response

threads = [
    eventlet.spawn(call_with_deadline, queue_deadline(timeout), send_requests, name)
    for name, timeout in {"a": None, "b": 600, "c": None}.items()
]
with queue:  # there is no contention yet, so this must not yield
    turns.append("main")
for thread in threads:
    thread.wait()
print(*turns)
"""


@pytest.mark.parametrize("patched", ["all", "thread"])
def test_busy_threads_take_turns_under_eventlet(patched: str) -> None:
    program = [sys.executable, "-c", BUSY_THREADS, patched]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert ended.stdout == "main a b c a b c a b c\n", ended.stderr
