"""A bank pays interest on one long-lived connection: `python interest.py TOOL run|reload DATABASE OPTIONS_AS_JSON`.

Its first run is slow, and has a thread that outlasts it. It never checks its term. Its steps go to the file `notes`.
"""

import sys

TOOL, MODE, DATABASE, OPTIONS = sys.argv[1:]

if TOOL == "gevent":
    from gevent import monkey

    monkey.patch_all()
elif TOOL == "sentry":
    import sentry_sdk

    sentry_sdk.init(traces_sample_rate=1.0)  # without a DSN, it sends nothing
elif TOOL == "opentelemetry":
    from opentelemetry import trace
    from opentelemetry.instrumentation.threading import ThreadingInstrumentor
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())
    ThreadingInstrumentor().instrument()

import itertools  # noqa: E402
import json  # noqa: E402
import logging.handlers  # noqa: E402
import queue  # noqa: E402
import threading  # noqa: E402
import time  # noqa: E402
from pathlib import Path  # noqa: E402

import psycopg  # noqa: E402

from politics import Scheduler  # noqa: E402

options = json.loads(OPTIONS)
time_limit = options.pop("time_limit", None)
jobs = Scheduler("bank", announce=False, **options)
db = psycopg.connect(DATABASE)


def note(text):
    with open("notes", "a") as notes:
        notes.write(f"{text}\n")


def audit(has_ended):
    has_ended.wait()
    time.sleep(1.5)
    note("audited")


def credit_all(is_slow):
    if db.execute("SELECT 1 FROM paid").fetchone():
        return
    accounts = [account for (account,) in db.execute("SELECT id FROM account")]
    for batch in itertools.batched(accounts, 1 if is_slow else len(accounts), strict=True):
        db.execute("UPDATE account SET balance = balance + 1 WHERE id = ANY(%s)", [list(batch)])
        if is_slow:
            note("credited")
            time.sleep(0.2)
    db.execute("INSERT INTO paid VALUES (true)")


@jobs.every(1, at_start=True, time_limit=time_limit)
def pay():
    is_slow = not Path("notes").exists()
    has_ended = threading.Event()
    if is_slow:
        logging.handlers.QueueListener(queue.Queue()).start()  # a library's idle thread
        threading.Thread(target=audit, args=(has_ended,), name="auditor").start()
    try:
        credit_all(is_slow)
        db.commit()
        note("committed")
    except psycopg.Error:
        note("failed")
        db.rollback()
        raise
    finally:
        note("ended")
        has_ended.set()


if MODE == "run":
    jobs.run()
else:
    with jobs:
        while not Path("reload").exists():
            time.sleep(0.05)
    while jobs.running:
        time.sleep(0.05)
    with jobs:
        threading.Event().wait()
