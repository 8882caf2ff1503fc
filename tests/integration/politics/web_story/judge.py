"""Decides from the database alone whether a story has kept its promises. It excuses nothing."""

import itertools
from collections.abc import Iterator
from typing import Any

from psycopg import Connection
from psycopg.rows import namedtuple_row

SCHEMA = """
CREATE TABLE orders (number int);
CREATE TABLE responses (port int, number int, status int, at float8);
CREATE TABLE steps (run text, step text, pid int, at float8);
CREATE TABLE events (id serial, faults text[], place text, run text, at float8, is_over bool DEFAULT false);
"""
"""The lab writes `responses` and `events`, and the application the rest. `at` is the writer's monotonic time."""

WRITES_ARE_STORED = "every acknowledged write is stored"
REQUESTS_SUCCEED = "no request gets an error response"
NO_OVERLAP = "no two runs overlap"
EVENT_HITS = "each event hits a run, which ends as it should"
WORK_RESUMES = "runs and requests resume after each event"

Broken = tuple[str, str]
"""A promise, and how it was broken."""


def judge(db: Connection) -> list[Broken]:
    def rows(query: str) -> list[Any]:
        return db.cursor(row_factory=namedtuple_row).execute(query).fetchall()

    stored = {order.number for order in rows("SELECT * FROM orders")}
    responses = rows("SELECT * FROM responses")
    steps = rows("SELECT * FROM steps ORDER BY at")
    broken = [*_judge_requests(responses, stored), *_judge_overlaps(steps)]
    for event in rows("SELECT * FROM events ORDER BY id"):
        broken += _judge_event(event, steps, responses)
    return broken


def _judge_requests(responses: list[Any], stored: set[int]) -> Iterator[Broken]:
    acknowledged = {response.number for response in responses if response.status == 200}
    if lost := acknowledged - stored:
        yield WRITES_ARE_STORED, f"{len(lost)} of {len(acknowledged)} are missing"
    if errors := len(responses) - len(acknowledged):
        yield REQUESTS_SUCCEED, f"{errors} of {len(responses)} did"


def _judge_overlaps(steps: list[Any]) -> Iterator[Broken]:
    """A run lasts from its first step to its last, which may be one of its clean-up or its thread."""
    seen = set()
    for run, its_steps in itertools.groupby((step for step in steps if step.run), lambda step: step.run):
        if run in seen:
            yield NO_OVERLAP, f"run {run} recorded {next(its_steps).step!r} after a step of another run"
        seen.add(run)


def last_steps(faults: list[str], place: str) -> set[str]:
    """Return what a run that waits in `place` still has to record after these faults."""
    if "SIGKILL" in faults:
        return set()
    if faults == ["block"]:
        return {"done"}
    if place == "thread":
        return {"canceled", "cleaned up", "thread ended"}
    return {"canceled", "cleaned up"}


def _judge_event(event: Any, steps: list[Any], responses: list[Any]) -> Iterator[Broken]:
    name = f"event {event.id} ({' and '.join(event.faults)}, in a {event.place})"
    if event.at is None:
        yield EVENT_HITS, f"{name} found no run"
        return
    run = [step for step in steps if step.run == event.run]
    before = {step.step for step in run if step.at < event.at}
    after = {step.step for step in run if step.at >= event.at} - {"waiting"}
    if before != {"started", "waiting"} or after != last_steps(event.faults, event.place):
        yield EVENT_HITS, f"run {event.run} recorded {sorted(before)} before {name}, and {sorted(after)} after it"

    later = [step for step in steps if step.at > event.at]
    if "block" in event.faults and not any(step.step == "blocked" and step.pid == run[0].pid for step in later):
        yield EVENT_HITS, f"{name} did not block the run's loop"
    if not any(step.step == "done" and step.run != event.run for step in later):
        yield WORK_RESUMES, f"no other run was done after {name}"
    if not any(response.status == 200 and response.at > run[-1].at for response in responses):
        yield WORK_RESUMES, f"no write was acknowledged after {name}"
