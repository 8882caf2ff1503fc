"""Many workers on one host, forked after all imports so that import time is not measured.

Prints `started PID SECONDS` for each worker, and `leads PID SECONDS` when one is elected. SIGUSR1 makes the leader hand
over. All workers exit when stdin closes.
"""

import logging
import os
import signal
import sys
import threading
from typing import Any

import politics.peers.membership  # noqa: F401
from election.clock import SystemClock
from election.stores.memcached import connect  # noqa: F401
from politics import TokenWorker


def work(store: str, ttl: float, announce: bool) -> None:
    logging.disable()
    now, hand_over = SystemClock().now, threading.Event()
    signal.signal(signal.SIGUSR1, lambda *_: hand_over.set())

    class Worker(TokenWorker):
        group, iteration_length = "bench", 0.05  # the job overruns this, so its slot ends at SIGUSR1

        def perform(self, term: Any) -> None:
            os.write(1, f"leads {os.getpid()} {now()}\n".encode())
            hand_over.wait()
            hand_over.clear()

    Worker(store=store, lease_ttl=ttl, announce=announce).start()
    while True:
        signal.pause()


def main(size: int, store: str, ttl: float, announce: bool) -> None:
    pids, started = [], SystemClock().now()
    for _ in range(size):
        if not (pid := os.fork()):
            work(store, ttl, announce)
        pids.append(pid)
        os.write(1, f"started {pid} {started}\n".encode())
    sys.stdin.read()
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    for pid in pids:
        os.waitpid(pid, 0)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], float(sys.argv[3]), sys.argv[4] == "announce")
