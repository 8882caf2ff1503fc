"""The application of `outages`. Its jobs never check their term, and append to the file `ledger`.

The environment chooses the `KIND` of worker, the job's `SHAPE`, and how to `START` it.
"""

import logging
import os
import signal
import subprocess
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import politics

LEASE_SECONDS = float(os.environ["LEASE_SECONDS"])
WRITE_SECONDS = 0.05
WRITES = round(5 * LEASE_SECONDS / WRITE_SECONDS)
"""The length of a run. It outlasts any failover."""


def write(line: str) -> None:
    with open("ledger", "a") as ledger:
        ledger.write(f"{line}\n")
    time.sleep(WRITE_SECONDS)


def loop(line: str) -> None:
    for _ in range(WRITES):
        try:
            write(line)
        except Exception:
            logging.exception("one item has failed")


def nested_loop(line: str) -> None:
    for _ in range(2):
        for _ in range(WRITES // 2):
            write(line)


def command(line: str) -> None:
    script = f'trap "" TERM; for _ in $(seq {WRITES}); do echo {line} >> ledger; sleep {WRITE_SECONDS}; done'
    subprocess.run(["sh", "-c", script])


def one_step(line: str) -> None:
    list(map(write, [line] * WRITES))


def pool(line: str) -> None:
    with ThreadPoolExecutor(1) as threads:
        threads.map(write, [line] * WRITES)


def work_on(work: object) -> None:
    shape = globals()[os.environ["SHAPE"]]
    shape(f"{work} {os.environ['HOST']} {uuid.uuid4().hex}")


match os.environ["KIND"]:
    case "worker":

        class App(politics.TokenWorker):
            group, iteration_length, lease_ttl, grace = "story", 1, LEASE_SECONDS, 1

            def perform(self, term: politics.Term) -> None:
                work_on("job")

    case "shards":

        class App(politics.ShardWorker):
            group, shards, lease_ttl, grace = "story", 2, LEASE_SECONDS, 1

            def perform(self, shard: int, term: politics.Term) -> None:
                while True:
                    work_on(shard)

    case "buckets":

        class App(politics.StaticQueueWorker):
            group, buckets, iteration_length, lease_ttl, grace = "story", 2, 1, LEASE_SECONDS, 1

            def perform(self, bucket: int, term: politics.Term) -> None:
                work_on(bucket)

    case "scheduler":
        jobs = politics.Scheduler("story", lease_ttl=LEASE_SECONDS, grace=1)
        jobs.every(1, name="job")(lambda: work_on("job"))


def main() -> None:
    logging.basicConfig(level=logging.INFO)
    is_scheduler = os.environ["KIND"] == "scheduler"
    worker = jobs if is_scheduler else App()
    if os.environ["START"] == "embedded":
        stopped = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: stopped.set())
        with worker:
            stopped.wait()
        time.sleep(LEASE_SECONDS)  # the rest of the application shuts down
    elif is_scheduler:
        worker.run()
    else:
        worker.process()


if __name__ == "__main__":
    main()
