"""Writes a pickle of statuses and peers, or verifies that one loads intact. It runs on any release since 0.8.0.

To add a sample, run this with the release's packages in PYTHONPATH:

    python cache.py write VERSION.pickle
"""

import copy
import dataclasses
import pickle
import socket
import sys
import time
import uuid
from pathlib import Path

from politics import Group, Scheduler, TokenWorker


def values_of(item):
    """Return `item` in built-in types, with each dataclass as a dictionary."""
    if dataclasses.is_dataclass(item):
        return {field.name: values_of(getattr(item, field.name)) for field in dataclasses.fields(item)}
    if isinstance(item, tuple | list):
        return [values_of(element) for element in item]
    return repr(item)


def compare(loaded, written):
    """Assert that each value has survived. A field that only one of the two releases has is skipped."""
    if isinstance(written, dict):
        for name in written.keys() & loaded.keys():
            compare(loaded[name], written[name])
    elif isinstance(written, list):
        for pair in zip(loaded, written, strict=True):
            compare(*pair)
    else:
        assert loaded == written, (loaded, written)


def wait_for(condition):
    while not (value := condition()):
        time.sleep(0.05)
    return value


def bill():
    raise OSError("no paper")


def write(file):
    socket.gethostname = lambda: "web1"
    name = f"mailer-{uuid.uuid4().hex[:8]}"
    options = {"store": "memory://cache", "lease_ttl": 2}
    first, second = (TokenWorker(group=name, iteration_length=3600, **options) for _ in range(2))
    jobs = Scheduler("shop", announce=False, **options)
    jobs.every(3600, at_start=True)(bill)
    mailer = Group(name, store=options["store"])
    shop = Group("shop/bill", store=options["store"])

    first.start(lambda: None)
    second.start(lambda: None)
    with jobs:
        wait_for(lambda: shop.status().leases[0].failures.count)
        wait_for(lambda: mailer.status().leases[0].succeeded)
        shop.pause()
        wait_for(lambda: shop.status().paused)
        cached = [shop.status(), mailer.status(), wait_for(first.peers), wait_for(second.peers)]
    first.stop()
    second.stop()
    file.write_bytes(pickle.dumps((cached, values_of(cached)), protocol=4))


def verify(file):
    cached, written = pickle.loads(file.read_bytes())
    compare(values_of(cached), written)
    compare(values_of(copy.deepcopy(cached)), written)
    return cached


if __name__ == "__main__":
    action = {"write": write, "verify": verify}[sys.argv[1]]
    action(Path(sys.argv[2]))
