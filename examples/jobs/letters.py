"""A durable job queue: one process enqueues letters, and any number of others send them.

    python letters.py put Ann Bob
    python letters.py send
    politics jobs stats --watch --database sqlite:///letters.db

If you kill a sender mid-letter, another sender retries it. Without arguments, the script demonstrates that itself.
"""

import os
import signal
import subprocess
import sys
import time

from politics.jobs import Queue

DATABASE = os.environ.get("POLITICS_JOBS", "sqlite:///letters.db")


def put(queue: Queue, names: list[str]) -> None:
    for name in names:
        print(f"queued letter {queue.put(name)} to {name}")


def send(queue: Queue, seconds: float = 0.1, timeout: float | None = None) -> None:
    while job := queue.claim(timeout):
        with job:
            print(f"attempt {job.attempt} to send a letter to {job.data}", flush=True)
            time.sleep(seconds)
            print(f"{job.data} received a letter", flush=True)


def demo(queue: Queue) -> None:
    put(queue, ["Ann", "Bob"])
    with subprocess.Popen([sys.executable, __file__, "send", "3600"], stdout=subprocess.PIPE, text=True) as slow:
        assert slow.stdout
        print(slow.stdout.readline(), end="")
        slow.send_signal(signal.SIGKILL)
    send(queue, timeout=3.0)


def main() -> None:
    with Queue(DATABASE, "letters", lease=1.0) as queue:
        match sys.argv[1:]:
            case ["put", *names]:
                put(queue, names)
            case ["send", seconds]:
                send(queue, float(seconds))
            case ["send"]:
                send(queue)
            case _:
                demo(queue)


if __name__ == "__main__":
    main()
