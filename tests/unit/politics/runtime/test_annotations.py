"""Everything that takes the application's callable or class copes with annotations that cannot be evaluated."""

import functools
import sys
import types

import pytest

from discovery import TupleSpace
from discovery.errors import BadMessage
from discovery.remote import Server, by_value, connect
from discovery.remote.encoding import Codec
from election.errors import StoreUnavailable
from election.stores.connections.credentials import LoginSource
from politics import Scheduler
from politics.cli.run import _make
from politics.jobs import Jobs, JobWorker
from politics.testing.rehearsal import Rehearsal
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.slow

ANNOTATIONS = {
    "deferred name": ("Customer | None", "Customer"),
    "f-string": ('Annotated[int, f"at most {LIMIT}"]', "int"),
    "both in one annotation": ('Annotated[Customer, f"at most {LIMIT}"]', "int"),
    "both in one function": ('Annotated[int, f"at most {LIMIT}"]', "Customer"),
    "unpacked options": ("Annotated[int, Limits(**LIMITS)]", "Customer"),
    "comprehension": ("Literal[*[name for name, _ in LIMITS.items()]]", "Customer"),
}
"""What replaces `FIRST` and `SECOND` in the application."""

APPLICATION = """
import dataclasses
import sys
from typing import TYPE_CHECKING, Annotated, Literal, NamedTuple

import attrs

from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker

if TYPE_CHECKING:
    from decimal import Decimal as Customer

LIMIT = 100
LIMITS = {"rows": LIMIT}
calls = []

class Limits(NamedTuple):
    rows: int

def job(rows: FIRST = LIMIT) -> SECOND:
    calls.append(rows)

async def async_job(rows: FIRST = LIMIT) -> SECOND:
    calls.append(rows)

class CallableJob:
    def __call__(self, rows: FIRST = LIMIT) -> SECOND:
        calls.append(rows)

def job_with_term(lease: Term = 0, rows: FIRST = LIMIT) -> SECOND:
    calls.append(lease)

class Mailer(TokenWorker):
    group = "mailer"
    iteration_length = 10
    rows: FIRST
    customer: SECOND

    def __init__(self, rows: FIRST = LIMIT, **options: SECOND):
        super().__init__(**options)

    def eligible(self) -> FIRST | SECOND:
        calls.append("eligible")
        return True

    def on_elected(self, term: FIRST) -> SECOND:
        calls.append("on_elected")

    def on_lost(self, term: FIRST) -> SECOND:
        calls.append("on_lost")

    def on_event(self, event: FIRST) -> SECOND:
        calls.append("on_event")

    def perform(self, rows: FIRST = LIMIT) -> SECOND:
        calls.append(rows)

class Indexer(ShardWorker):
    group = "indexer"
    shards = 1

    def __init__(self, rows: FIRST = LIMIT, **options: SECOND):
        super().__init__(**options)

    def perform(self, shard: FIRST, term: Term) -> SECOND:
        calls.append((shard, term))

class Analyzer(StaticQueueWorker):
    group = "analyzer"
    buckets = 1

    def __init__(self, rows: FIRST = LIMIT, **options: SECOND):
        super().__init__(**options)

    def perform(self, bucket: FIRST, term: Term) -> SECOND:
        calls.append((bucket, term))

class Shop(Scheduler):
    def configure(self, *, lease_ttl: FIRST = None, **options) -> SECOND:
        calls.append(lease_ttl)
        super().configure(lease_ttl=lease_ttl, **options)

def double(rows: FIRST) -> SECOND:
    return 2 * rows

class Calculator:
    def double(self, rows: FIRST) -> SECOND:
        return 2 * rows

@dataclasses.dataclass
class Report:
    rows: FIRST
    customer: SECOND = None

    def add(self, rows: FIRST) -> SECOND:
        return self.rows + rows

@attrs.define
class AttrsReport:
    rows: FIRST
    customer: SECOND = None

class TupleReport(NamedTuple):
    rows: FIRST
    customer: SECOND = None

class Renewer:
    def renew(self, stored: FIRST) -> SECOND:
        calls.append(stored)
        return 60

def password(user: FIRST = "shop") -> SECOND:
    return "secret"

def password_of(user: FIRST) -> SECOND: ...

class Vault:
    def __init__(self, user: FIRST, customer: SECOND): ...
"""


@pytest.fixture(params=ANNOTATIONS)
def app(request, monkeypatch):
    """The application's module, with one kind of annotation."""
    first, second = ANNOTATIONS[request.param]
    module = types.ModuleType(f"annotated_{request.param_index}")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(APPLICATION.replace("FIRST", first).replace("SECOND", second), vars(module))
    return module


def run_once(job):
    jobs = Scheduler("shop")
    jobs.every(3600, name="job", at_start=True)(job)
    with Rehearsal() as test:
        test.two_workers(jobs)
        test.clock.advance(30)


def test_jobs_keep_their_defaults(app):
    decorated = functools.wraps(app.job)(lambda *arguments: app.job(*arguments))
    for job in (app.job, app.async_job, app.CallableJob(), functools.partial(app.job), decorated):
        run_once(job)
    assert app.calls == [app.LIMIT] * 5


def test_job_gets_the_term_that_it_annotates(app):
    run_once(app.job_with_term)
    (term,) = app.calls
    assert term.fence > 0


def test_perform_and_hooks_are_called(app):
    with Rehearsal() as test:
        test.two_workers(app.Mailer)
        test.clock.advance(30)
    assert set(app.calls) == {"eligible", "on_elected", "on_lost", "on_event", app.LIMIT}


@pytest.mark.parametrize("name", ["Indexer", "Analyzer"])
def test_perform_gets_its_shard_or_bucket(app, name):
    with Rehearsal() as test:
        test.two_workers(getattr(app, name))
        test.clock.advance(60)
    number, term = app.calls[0]
    assert number == 0
    assert term.fence > 0


@pytest.mark.parametrize("name", ["Mailer", "Indexer", "Analyzer"])
def test_run_passes_options_to_a_constructor(app, name):
    worker = _make(getattr(app, name), "app.py", {"store": "memory://annotations", "lease_ttl": 7.0})
    assert worker.lease_ttl == 7


def test_run_passes_options_to_an_overridden_configure(app):
    _make(app.Shop("shop"), "app.py", {"lease_ttl": 7.0})
    assert app.calls[-1] == 7


def test_tasks_run(app, tmp_path):
    jobs = Jobs(f"sqlite:///{tmp_path}/jobs.db")
    try:
        double = jobs.task(app.double)
        jobs.task(app.Report)
        receipts = [double.later(4), jobs.later(app.Report(1).add, 2)]
        with JobWorker(jobs):
            assert [receipt.result(DEADLINE) for receipt in receipts] == [8, 3]
    finally:
        jobs.close()


def test_served_method_is_called(app):
    with Server("127.0.0.1") as server:
        assert connect(server.serve(app.Calculator())).double(4) == 8


@pytest.mark.parametrize("name", ["Report", "AttrsReport", "TupleReport"])
def test_class_travels_by_value_although_the_sender_has_a_new_field(app, name):
    cls = by_value(getattr(app, name))
    arguments = Codec(lambda value: None, str)
    results = Codec(lambda value: None, str, keeps_unknown_fields=True)
    message = arguments.dumps(cls(5))
    assert arguments.loads(message) == cls(5)

    newer = message.replace(b"customer", b"supplier")
    assert results.loads(newer) == cls(5)
    with pytest.raises(BadMessage, match="has no field 'supplier'"):
        arguments.loads(newer)


def test_renewer_gets_the_tuple(app):
    assert TupleSpace().write(("ann",), app.Renewer()).alive
    assert until(lambda: app.calls)[0] == ("ann",)


def test_credential_provider_is_called(app):
    assert LoginSource(f"{app.__name__}:password").connect(lambda login: login.password) == "secret"


@pytest.mark.parametrize("name", ["password_of", "Vault"])
def test_credential_provider_that_needs_arguments_is_a_refusal(app, name):
    with pytest.raises(StoreUnavailable, match="needs arguments") as caught:
        LoginSource(f"{app.__name__}:{name}").connect(lambda login: login)
    assert caught.value.permanent
