"""What could lose the items of a resumable job is refused, at start-up wherever it can be seen there."""

import asyncio
import contextlib
import functools
from concurrent.futures import Future

import pytest

from politics import BadPolicy, Retry, Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker, resumable
from politics.jobs import Jobs
from politics.leading import WhileLeading, work_while_leading
from politics.testing import FakeTerm


def three(*_arguments):
    return range(3)


def generator():
    yield 1


async def async_generator():
    yield 1


async def async_source():
    return [1]


@contextlib.contextmanager
def transaction():
    yield


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ([1, 2], "lambda"),
        (generator, "Return a list"),
        (async_generator, "Return a list"),
        (functools.partial(generator), "Return a list"),
        (transaction()(generator), "Return a list"),
        (async_source, "async def"),
    ],
    ids=["list", "generator", "async generator", "partial", "decorated", "async"],
)
def test_unsuitable_source(source, advice):
    with pytest.raises(BadPolicy, match=advice):
        resumable(source)(lambda item: None)


@pytest.mark.parametrize("key", ["id", lambda: 1, lambda self, item: 1, async_source])
def test_unsuitable_key(key):
    with pytest.raises(BadPolicy, match="key="):
        resumable(three, key=key)


def test_unsuitable_function():
    with pytest.raises(BadPolicy, match="yield"):
        resumable(three)(lambda item: (yield))
    with pytest.raises(BadPolicy, match="tuples"):
        resumable(three)(resumable(three)(print))


@pytest.fixture(params=["scheduler", "token worker"])
def register(request, politics_rehearsal):
    """Register a job that gets only the term."""
    if request.param == "scheduler":
        return Scheduler("shop").every(60, name="job")
    return TokenWorker(group="job").start


def test_decorator_above_needs_the_waiver(register):
    with pytest.raises(BadPolicy, match="allow_decorators"):
        register(transaction()(resumable(three)(lambda item: None)))
    register(transaction()(resumable(three, allow_decorators=True)(lambda item: None)))


def test_decorator_without_a_source(register):
    with pytest.raises(BadPolicy, match=r"@resumable\(source\)"):
        register(resumable(lambda item: None))


@pytest.mark.parametrize(
    ("source", "function"),
    [
        (three, lambda: None),
        (three, lambda term: None),
        (three, lambda term, item: None),
        (three, lambda item, term, more: None),
        (three, lambda item, only=None: None),
        (lambda shop, term: [], lambda item: None),
        (lambda since=None: [], lambda item: None),
    ],
)
def test_wrong_parameters(register, source, function):
    with pytest.raises(BadPolicy, match="resumable"):
        register(resumable(source)(function))


@pytest.mark.parametrize(
    ("source", "function", "advice"),
    [
        (lambda: [1], lambda first, item: None, r", term\)"),
        (lambda term: [], lambda first, item: None, r", term\)"),
        (three, lambda item: None, "item, term"),
        (three, lambda item, term: None, "item, term"),
        (three, lambda first, term, item: None, "item, term"),
    ],
)
def test_source_and_function_must_take_the_jobs_own_arguments(politics_rehearsal, source, function, advice):
    class Biller(TokenWorker):
        perform = resumable(source)(function)

    with pytest.raises(BadPolicy, match=f"self.*{advice}"):
        Biller(group="job").start()
    with pytest.raises(BadPolicy, match=f"key.*{advice}"):
        Scheduler("shop").each(dict, name="job")(resumable(source)(function))


@pytest.mark.parametrize(("base", "parts"), [(ShardWorker, {"shards": 2}), (StaticQueueWorker, {"buckets": 2})])
def test_shard_or_bucket(politics_rehearsal, base, parts):
    class Biller(base):
        @resumable(three)
        def perform(self, part, item):
            pass

    with pytest.raises(BadPolicy, match="cannot be resumable"):
        Biller(group="job", **parts).start()


def test_task_or_long_running_leader(politics_rehearsal, tmp_path):
    @resumable(three)
    async def bill(item):
        pass

    with pytest.raises(BadPolicy, match="cannot be resumable"):
        Jobs(f"sqlite:///{tmp_path}/jobs.db").task(bill)
    with pytest.raises(BadPolicy, match="cannot be resumable"):
        asyncio.run(work_while_leading("bill", bill))
    with pytest.raises(BadPolicy, match="cannot be resumable"):
        WhileLeading("bill", resumable(three)(lambda item: None), print)


@pytest.mark.parametrize("is_caller_resumable", [False, True])
def test_call_from_another_job(fake_clock, raise_job_errors, is_caller_resumable):
    done = []
    inner = resumable(three)(done.append)
    caller = resumable(three)(lambda item, term: inner(term)) if is_caller_resumable else lambda term: inner(term)
    TokenWorker(group="job").start(caller)
    with pytest.raises(BadPolicy, match="has called a resumable job"):
        fake_clock.advance(30)
    assert done == []


@pytest.mark.parametrize("result", [Future, generator, async_generator, async_source])
def test_item_that_has_only_been_started_is_not_recorded(fake_clock, result):
    calls = []

    @resumable(three)
    def bill(item):
        calls.append(item)
        return result()

    TokenWorker(group="job", iteration_length=600, on_error=Retry(retries=1, backoff=1)).start(bill)
    fake_clock.advance(60)
    assert calls == [0, 0]


@pytest.mark.parametrize(("items", "advice"), [([1, 2, None], "key="), (None, "Return its items")])
def test_bad_source_fails_the_run_before_its_first_item(items, advice):
    done = []
    with pytest.raises(BadPolicy, match=advice):
        resumable(lambda: items)(done.append)(FakeTerm())
    assert done == []


@pytest.mark.parametrize("arguments", [(), (7,)])
def test_call_without_a_term_says_how_to_test_the_job(arguments):
    @resumable(three)
    def bill(item: int, term: Term):
        pass

    with pytest.raises(BadPolicy, match="FakeTerm"):
        bill(*arguments)
