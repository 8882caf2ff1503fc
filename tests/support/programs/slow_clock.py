"""Runs one part of the library on a host whose clock is behind. Prints "ready", and stops when stdin is closed.

Usage: slow_clock.py PART STORE SECONDS_BEHIND [LEASE_TTL]. Every part is named "shop".
"""

import sys
import time

part, store, behind, *rest = sys.argv[1:]
real_time_ns = time.time_ns
time.time_ns = lambda: real_time_ns() - int(behind) * 10**9
time.time = lambda: time.time_ns() / 10**9

from election import Lock  # noqa: E402 - a module may keep a reference to the clock
from politics import Registry, Scheduler, ShardWorker, TokenWorker, run_history  # noqa: E402
from tests.support.waiting import STEADY_TTL, until  # noqa: E402

TTL = float(rest[0]) if rest else STEADY_TTL
ONCE = ["@start", "0 3 1 1 *"]
started = set()


def hold(name, term):
    started.add(name)
    while not term.lost.wait(0.05) and "stop" not in started:
        pass


class Worker(TokenWorker):
    def perform(self, term):
        hold("worker", term)


class Shards(ShardWorker):
    def perform(self, shard, term):
        hold(shard, term)


def serve(component, is_ready=lambda: True):
    with component:
        until(is_ready)
        print("ready", flush=True)
        sys.stdin.read()
        started.add("stop")


def scheduler():
    """Return a scheduler with an idle job and an idle entry."""
    jobs = Scheduler("shop", store=store, lease_ttl=TTL)
    jobs.cron(ONCE, name="bill")(lambda: None)
    jobs.each(lambda: {7: ONCE}, name="report")(lambda key: None)
    return jobs


def has_run_both():
    return {run.group for run in run_history("shop", store=store)} >= {"shop/bill", "shop/report/7"}


if part == "worker":
    serve(Worker(group="shop", store=store, lease_ttl=TTL), lambda: started)
elif part == "standby":
    Worker.eligible = lambda self: False
    serve(Worker(group="shop", store=store, lease_ttl=TTL))
elif part == "shards":
    serve(Shards(group="shop", shards=2, store=store, lease_ttl=TTL), lambda: len(started) == 2)
elif part == "scheduler":
    serve(scheduler(), has_run_both)
elif part == "running job":
    jobs = Scheduler("shop", store=store, lease_ttl=TTL)
    jobs.cron(ONCE, name="bill")(lambda term: hold("bill", term))
    serve(jobs, lambda: started)
elif part == "lock":
    serve(Lock("shop", store=store, ttl=TTL))
elif part == "service":
    registry = Registry("shop", store=store)
    registry.register("Api", url="http://api.example.com")
    serve(registry, registry.announced_on)
