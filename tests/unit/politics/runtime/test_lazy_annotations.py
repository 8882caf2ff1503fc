"""Jobs and tasks understand `type` aliases and lazy imports, and registering them imports nothing."""

import contextlib
import functools
import importlib
import sys

import pytest

from election import BadPolicy
from politics import Scheduler
from politics.jobs import Jobs, JobWorker
from politics.testing import Rehearsal
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.slow

MODULES = {
    "lazy_plans": "import enum\nclass Plan(enum.StrEnum):\n    FREE = 'free'",
    "lazy_orders": "import dataclasses\n@dataclasses.dataclass\nclass Order:\n    number: int",
    "lazy_exports": "from politics import Term\nlazy from lazy_orders import Order\ntype MaybeTerm = Term | None",
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports source code as the application."""
    monkeypatch.syspath_prepend(tmp_path)

    def load(source):
        for name, text in (MODULES | {"lazy_app": source}).items():
            (tmp_path / f"{name}.py").write_text(text)
        return importlib.import_module("lazy_app")

    yield load
    for name in (*MODULES, "lazy_app"):
        sys.modules.pop(name, None)


def run_once(job):
    jobs = Scheduler("shop")
    jobs.every(3600, name="job", at_start=True)(job)
    with Rehearsal() as test, jobs:
        test.clock.advance(30)


def job_that_takes(annotation, default="None"):
    return f"\ncalls = []\ndef job(given: {annotation} = {default}):\n    calls.append(given)"


@pytest.mark.parametrize("future", ["", "from __future__ import annotations\n"], ids=["deferred", "text"])
@pytest.mark.parametrize(
    ("definitions", "annotation"),
    [
        ("from politics import Term as Lease\ntype Held = Lease\ntype Maybe = Held | None", "Maybe"),
        ("from politics import Term\ntype Either[T] = Term | T", "Either[None]"),
        ("from politics import Term\ntype Nested = list[Nested] | Term", "Nested"),
        ("lazy from politics import Term as Lease", "Lease | None"),
        ("lazy import politics", "politics.Term | None"),
        ("import lazy_exports", "lazy_exports.MaybeTerm"),
    ],
)
def test_job_gets_the_term_that_it_asks_for(load, future, definitions, annotation):
    app = load(future + definitions + job_that_takes(annotation))
    run_once(app.job)
    (term,) = app.calls
    assert term.name == "shop/job"


@pytest.mark.parametrize("definitions", ["type Other = list[Other] | None", "class Term: ...\ntype Other = Term"])
def test_another_alias_does_not_get_the_term(load, definitions):
    with pytest.raises(BadPolicy, match="instead of its default"):
        run_once(load(definitions + job_that_takes("Other")).job)


def test_job_keeps_a_frozendict_default(load):
    app = load(job_that_takes("object", default="frozendict(pages=3)"))
    run_once(app.job)
    assert app.calls == [{"pages": 3}]


@pytest.mark.parametrize("annotation", ["Order", "Maybe", "lazy_exports.Order", 'Annotated[Order, f"{LIMIT}"]'])
def test_only_an_argument_resolves_the_lazy_import_of_its_parameter(load, tmp_path, annotation):
    app = load(f"""
from typing import Annotated
import lazy_exports
lazy from lazy_orders import Order

LIMIT = 3
type Maybe = Order | None

def bill(order: {annotation} = 0, number: int = 0):
    return repr(order or number)

class Billing:
    def __call__(self, order: {annotation} = 0): ...
""")
    decorated = functools.wraps(app.bill)(lambda *arguments: app.bill(*arguments))
    for job in (app.bill, decorated, functools.partial(app.bill), app.Billing(), app.Billing().__call__):
        run_once(job)
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as jobs:
        bill = jobs.task(app.bill)
        with JobWorker(jobs):
            assert bill.later(None, 7).result(DEADLINE) == "7"
            assert "lazy_orders" not in sys.modules
            order = importlib.import_module("lazy_orders").Order(7)
            assert bill.later(order).result(DEADLINE) == "Order(number=7)"


def test_task_gets_a_member_of_a_lazily_imported_enum(load, tmp_path):
    app = load("lazy from lazy_plans import Plan\ndef price(plan: Plan): return repr(plan)")
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as jobs:
        price = jobs.task(app.price)
        with JobWorker(jobs):
            assert price.later("free").result(DEADLINE) == "<Plan.FREE: 'free'>"
