"""Model-check the job state machine: every interleaving of two workers and one job, using the real SQL on SQLite.

The clock is fixed at `NOW`. A second passes by moving every deadline closer, which keeps the state space small.
"""

from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from sqlalchemy import Double, literal, text

from politics.jobs.databases.database import Change, Database, Prepared
from politics.jobs.tables import JobState
from politics.jobs.transitions import JobTable

NOW, LEASE, RETRIES, ATTEMPTS = 1000.0, 2.0, 1, 3
"""`ATTEMPTS` bounds the search. Only a stopping worker uses up an attempt without a failure."""

Held = tuple[int, float] | None


class Row(NamedTuple):
    state: int = JobState.WAITING
    attempt: int = 0
    failures: int = 0
    until: float | None = None


class World(NamedTuple):
    """The job's row, the lease that each worker believes it has, and the attempt that completed the job."""

    row: Row = Row()
    workers: tuple[Held, ...] = (None, None)
    ended: int | None = None


def alike(*workers: Held) -> tuple[Held, ...]:
    """Sort the workers, which are interchangeable."""
    return tuple(sorted(workers, key=lambda held: held or (0, 0.0)))


class Explorer:
    """Explores the reachable states by running the real statements."""

    def __init__(self, path: Path) -> None:
        self.database = Database(f"sqlite:///{path}")
        self.database._sync = lambda: None  # type: ignore[method-assign]
        self.database.now = self.database.steady = literal(NOW, Double)
        self.table = JobTable(self.database, "q")
        job = {"data": "1", "priority": 0, "key": None, "retries": RETRIES}
        self.job = self.table.put(job, None, None).id
        self.write = Prepared(
            text("UPDATE politics_jobs SET state = :state, attempt = :attempt, failures = :failures, until = :until,"
                 " lease = 2, holder = 'x'")
        )  # fmt: skip
        self.read = Prepared(text("SELECT state, attempt, failures, until FROM politics_jobs"))
        self.known: dict[tuple[str, int, Row], tuple[Any, Row]] = {}
        """Cached results of each step on each row."""

    def do(self, name: str, step: Callable[[], Any], row: Row, attempt: int = 0) -> tuple[Any, Row]:
        """Return a step's result and the new row. Neither depends on the workers' beliefs, so they are cached."""
        key = name, attempt, row
        if key not in self.known:
            self.database.run(self.write, row._asdict())
            self.known[key] = step(), Row(*self.database.run(self.read)[0])
        return self.known[key]

    def steps(self, world: World) -> Iterator[tuple[str, World]]:
        """Yield every possible next step and the resulting state."""

        def done(name: str, step: Callable[[], Any], attempt: int = 0) -> tuple[Any, Row]:
            return self.do(name, step, world.row, attempt)

        table, job = self.table, self.job
        for me, held in enumerate(world.workers):

            def after(row: Row, mine: Held, ended: int | None = world.ended, me: int = me) -> World:
                return World(row, alike(mine, world.workers[1 - me]), ended)

            if held is None:
                if world.row.attempt < ATTEMPTS:
                    claimed, row = done("claim", lambda: table.claim(LEASE))
                    if claimed:
                        assert claimed.attempt > world.row.attempt, "an attempt is not new"
                        yield f"{me} claims", after(row, (claimed.attempt, LEASE))
                continue
            attempt, left = held
            (renewed, _), row = done("renew", lambda a=attempt: table.renew([(job, a)]), attempt)
            yield f"{me} renews", after(row, (attempt, LEASE if renewed else 0.0))
            complete, row = done("complete", lambda a=attempt: table.complete(job, a, None, 60.0, None), attempt)
            assert not complete or world.ended in (None, attempt), "two have completed the job"
            assert complete or left <= 0 or world.ended, "a job was taken from a worker that held it"
            yield f"{me} completes", after(row, None, attempt if complete else world.ended)
            for name, step in (
                ("fails", lambda a=attempt: table.fail(job, a, "no", 1.0)),
                ("releases", lambda a=attempt: table.release(job, a)),
                ("puts off", lambda a=attempt: table.put_off(job, a, "no", 1.0)),
            ):
                yield f"{me} {name}", after(done(name, step, attempt)[1], None)
            yield f"{me} dies", after(world.row, None)
        yield "settle", world._replace(row=done("settle", table.settle)[1])
        if world.row.state != JobState.DONE:  # a finished job is kept
            until = None if world.row.until is None else max(world.row.until - 1, NOW - 1)
            workers = alike(*(each and (each[0], max(0.0, each[1] - 1)) for each in world.workers))
            yield "a second passes", World(world.row._replace(until=until), workers, world.ended)
        if world.row.state == JobState.RUNNING and world.row.until and world.row.until < NOW + 10:
            begun_anew = world.row._replace(until=world.row.until + 50)
            yield "the machine restarts", World(begun_anew, (None, None), world.ended)

    def check(self, world: World) -> None:
        state, attempt, failures, until = world.row
        holding = [held[0] for held in world.workers if held and held[1] > 0]
        assert len(holding) < 2, "two hold the job"
        assert (state == JobState.DONE) == (world.ended is not None), "a completed job is pending again"
        assert state != JobState.DEAD or failures == RETRIES + 1, "a dead letter that has tries left"
        if state < JobState.DONE and attempt < ATTEMPTS:  # its holders die, and time passes
            # After a restart the clock is far behind.
            later = until if until is None or until > NOW + 10 else NOW
            _, settled = self.do("settle", self.table.settle, world.row._replace(until=later))
            dead = settled.state == JobState.DEAD
            assert dead or self.do("claim", lambda: self.table.claim(LEASE), settled)[0], "the job is lost"

    def explore(self) -> int:
        """Check every reachable state and return their number."""
        self.known.clear()
        seen = {World(): "in the beginning"}
        following = deque([World()])
        while following:
            world = following.popleft()
            try:
                self.check(world)
                for step, then in self.steps(world):
                    if then not in seen:
                        seen[then] = f"{seen[world]}, {step}"
                        following.append(then)
            except AssertionError as error:
                raise AssertionError(f"{error}: {seen[world]}: {world}") from error
        return len(seen)


@pytest.fixture
def explorer(tmp_path: Path) -> Iterator[Explorer]:
    explorer = Explorer(tmp_path / "jobs.db")
    yield explorer
    explorer.database.close()


def test_invariants_hold_in_every_interleaving(explorer: Explorer) -> None:
    assert explorer.explore() > 300


def test_invariants_hold_without_returning(old_sqlite: None, explorer: Explorer) -> None:
    assert explorer.explore() > 300


BREAKAGES = [
    ("_complete", "AND politics_jobs.attempt = :its_attempt", "", "two have completed|taken from"),
    ("_claim", "attempt=(politics_jobs.attempt + :attempt_1)", "attempt=politics_jobs.attempt", "is not new"),
    ("_claim", "politics_jobs.state = 1", "politics_jobs.state < 3", "two hold|taken from"),
    ("_fail", "AND politics_jobs.attempt = :its_attempt", "", "taken from|two hold"),
    ("_release", "AND politics_jobs.attempt = :its_attempt", "", "taken from|two hold"),
    ("_put_off", "AND politics_jobs.attempt = :its_attempt", "", "taken from|two hold"),
    ("_expire", "politics_jobs.until <= ", "politics_jobs.until - 1 <= ", "taken from|two hold"),
    ("_expire", "politics_jobs.until - politics_jobs.lease > ", "0 > ", "is lost"),
]


@pytest.mark.parametrize(("name", "rule", "broken", "message"), BREAKAGES)
def test_removing_a_condition_breaks_an_invariant(
    explorer: Explorer, name: str, rule: str, broken: str, message: str
) -> None:
    next(iter(dict(explorer.steps(World()))))  # compiles them
    dict(explorer.steps(World(Row(JobState.RUNNING, 1, 0, NOW + 1), ((1, 1.0), None))))
    table: Any = explorer.table
    for statement in (table._first, table._claim) if name == "_claim" else (getattr(table, name),):
        statement = statement.whole if isinstance(statement, Change) else statement
        compiled = statement.known["sqlite"]
        statement.known["sqlite"] = compiled._replace(sql=compiled.sql.replace(rule, broken))
    assert broken in statement.known["sqlite"].sql
    with pytest.raises(AssertionError, match=message):
        explorer.explore()
