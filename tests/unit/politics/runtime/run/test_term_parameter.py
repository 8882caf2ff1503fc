"""The term never replaces a default, or `self`, in silence."""

import asyncio
import contextlib
import functools
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Optional

import pytest

from politics import BadPolicy, Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker, exclusive
from politics.leading import work_while_leading
from politics.runtime.run.term_parameter import accepting_term, check_term_parameter
from politics.testing import FakeTerm

TERM = FakeTerm()
Lease = Term


def call(job):
    """Return the result of a job, after checking it as a start does."""
    check_term_parameter("shop/job", job, "term")
    return accepting_term(job, "term")(TERM)


def passing_on(function):
    return functools.wraps(function)(lambda *args, **options: function(*args, **options))


def with_session(function):
    return functools.wraps(function)(lambda *args: function("session", *args))


def taking_the_term(function):
    return functools.wraps(function)(lambda lease: lease)


class Report:
    @passing_on
    def __call__(self, site="north"):
        return site

    def send(self):
        return self

    def send_checked(self, term):
        return term


@pytest.mark.parametrize("default", [False, 0, 1.5, "", b"", (), ["a"], {}, timedelta(1), Decimal(1), Path("out")])
def test_plain_default_is_kept(default):
    assert call(lambda search_term=default: search_term) == default


@pytest.mark.parametrize(
    "job",
    [
        passing_on(passing_on(lambda site="north": site)),
        functools.cache(lambda site="north": site),
        functools.partial(lambda db, site="north": site, "db"),
        functools.partial(passing_on(lambda db, site="north": site), "db"),
        Report(),
    ],
)
def test_default_is_found_through_wrappers(job):
    assert call(job) == "north"


def test_default_that_a_partial_has_replaced_is_kept():
    assert call(functools.partial(lambda site=None: site, site="south")) == "south"


@pytest.mark.parametrize(
    "job",
    [
        lambda lease, dry_run=False: lease,
        lambda term=None: term,
        lambda term=False: term,
        lambda *arguments: arguments[0],
        lambda self: self,
        with_session(lambda session="default", term=None: term),
        passing_on(taking_the_term(lambda limit=10: limit)),
        Report().send_checked,
    ],
)
def test_job_that_asks_for_the_term_gets_it(job):
    assert call(job) == TERM


def annotated_as(annotation):
    def job(lease=None):
        return lease

    job.__annotations__ = {"lease": annotation}
    return job


@pytest.mark.parametrize("annotation", [Term | None, Optional["Term"], "Lease | None", "politics.AsyncTerm"])
def test_annotation_asks_for_the_term(annotation):
    assert call(annotated_as(annotation)) is TERM


@pytest.mark.parametrize("annotation", ["PaymentTerm | None", type("PaymentTerm", (), {})])
def test_only_our_term_counts_as_an_annotation(annotation):
    with pytest.raises(BadPolicy, match="lease"):
        call(annotated_as(annotation))


def test_class_of_the_application_may_be_named_term():
    module = {"__name__": "school"}
    exec("class Term(str): ...\ndef job(semester: Term = Term('fall')): return semester", module)
    assert call(module["job"]) == "fall"


@pytest.mark.parametrize("default", [None, FakeTerm(), object()])
def test_other_default_is_rejected(default):
    with pytest.raises(BadPolicy, match=r"\(\*, only="):
        call(lambda only=default: only)
    assert call(lambda *, only=default: only) is default


def with_session_after_self(method):
    return functools.wraps(method)(lambda self, *args: method(self, "session", *args))


class Purger:
    @with_session_after_self
    def perform(self, db, dry_run=False):
        return dry_run


@pytest.mark.parametrize(
    "job",
    [
        with_session(lambda db, dry_run=False: dry_run),
        with_session(lambda db, dry_run=False, term=None: dry_run),
        with_session(with_session(lambda db, cache, dry_run=False: dry_run)),
        functools.partial(with_session(lambda db, site, dry_run=False: dry_run), "north"),
        Purger().perform,
    ],
)
def test_default_after_an_argument_that_a_decorator_may_supply_is_rejected(job):
    with pytest.raises(BadPolicy, match="dry_run"):
        call(job)


def annotated(guard: Term, limit=10):
    return guard


@pytest.mark.parametrize(
    "job",
    [
        with_session(lambda db, term, limit=10: term),
        with_session(lambda db, term=False: term),
        with_session(lambda db, guard=None: guard),
        passing_on(annotated),
        passing_on(lambda t, limit=10: t),
        passing_on(lambda _, limit=10: _),
        passing_on(lambda lease, limit=10: lease),
        passing_on(lambda run, limit=10: run),
        passing_on(lambda guard, *, limit=10: guard),
        contextlib.contextmanager(lambda: (yield))()(lambda guard, limit=10: guard),
        exclusive("stock", store="memory://")(lambda guard, limit=10: guard),
        functools.partial(lambda site, guard, limit=10: guard, "north"),
    ],
)
def test_default_after_the_term_is_accepted(job):
    assert call(job) is TERM


def test_term_after_another_default_is_rejected():
    with pytest.raises(BadPolicy, match="Move term before dry_run"):
        call(lambda dry_run=False, term=None: dry_run)


@pytest.mark.parametrize("job", [Report.send, passing_on(Report.send)])
def test_method_without_an_instance_is_rejected(job):
    with pytest.raises(BadPolicy, match=r"Report\.send .* instance"):
        call(job)


def test_method_that_cannot_be_called_names_the_fix():
    with pytest.raises(BadPolicy, match="instance"):
        Scheduler("shop").every(60)(Report.send_checked)


@pytest.mark.parametrize(
    ("base", "options"), [(TokenWorker, {}), (StaticQueueWorker, {"buckets": 1}), (ShardWorker, {"shards": 1})]
)
def test_perform_keeps_its_default(fake_clock, base, options):
    seen = []

    def perform(self, dry_run=False):
        seen.append(dry_run)

    def perform_part(self, number=0, dry_run=False):
        seen.append(dry_run)

    type("Job", (base,), {"perform": perform_part if options else perform})(group="job", **options).start()
    fake_clock.advance(50)
    assert seen == [False]


def test_every_api_refuses_to_start_such_a_job(fake_clock):
    async def remind(only=None): ...

    jobs = Scheduler("shop")
    jobs.every(10)(remind)
    entries = Scheduler("shop")
    entries.each(dict, name="remind")(lambda key, only=None: None)
    for start in (
        jobs.start,
        entries.start,
        lambda: TokenWorker(group="job").start(remind),
        lambda: asyncio.run(work_while_leading("job", remind)),
    ):
        with pytest.raises(BadPolicy, match="as only"):
            start()


def test_work_while_leading_keeps_a_default():
    async def main():
        seen = asyncio.Queue()

        async def job(dry_run=False):
            await seen.put(dry_run)

        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            task = tasks.create_task(work_while_leading("job", job, announce=False, store="memory://kept default"))
            assert await seen.get() is False
            task.cancel()

    asyncio.run(main())
