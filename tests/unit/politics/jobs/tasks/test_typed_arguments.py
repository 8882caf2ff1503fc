"""When a task refuses a dataclass, the error names the annotation that is at fault."""

import contextlib
import functools
import sys
import types

import pytest

from politics.jobs import BadJob, Jobs
from politics.jobs.typed_json import Fields

APPLICATION = """
import json
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any

if TYPE_CHECKING:
    from decimal import Decimal
    from fractions import Fraction

@dataclass
class Line:
    number: int

@dataclass
class Order:
    line: Line
    total: Decimal | None = None

@dataclass
class Parcel:
    content: Any

@dataclass
class Invoice:
    line: Line | None = None
    rate: Fraction | None = None

    def add(self, line: Line, discount: Decimal | None = None): ...

def bill(line: Line, discount: Decimal | None = None): ...
def total(line: Line) -> Decimal: ...
def describe(line: Annotated[Line, f"at most {sys.maxsize}"], discount: Decimal | None = None): ...
def decode(line: Line, decoder: json.Missing = None): ...
def ship(order: Order, note: Any = None): ...
def pack(order: Order, parcel: Parcel): ...
"""


@pytest.fixture(params=["postponed", "the interpreter's default"])
def app(request, monkeypatch):
    source = APPLICATION
    if request.param == "postponed":
        source = "from __future__ import annotations\n" + source
    module = types.ModuleType("billing")
    monkeypatch.setitem(sys.modules, "billing", module)
    exec(source, vars(module))
    return module


@pytest.fixture
def jobs(tmp_path):
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as made:
        yield made


@pytest.mark.parametrize(
    ("task", "blamed"),
    [
        ("bill", "'discount' of bill .*'Decimal'"),
        ("total", "return annotation of total .*'Decimal'"),
        ("describe", "'discount' of describe .*'Decimal'"),
        ("decode", "'decoder' of decode .*'Missing'"),
    ],
)
def test_error_names_the_annotation_of_the_task(app, jobs, task, blamed):
    with pytest.raises(BadJob, match=blamed):
        jobs.task(getattr(app, task)).later(app.Line(1))


def test_error_names_the_field_of_a_dataclass(app, jobs):
    with pytest.raises(BadJob, match=r"Line.*'total' of Order .*'Decimal'"):
        jobs.task(app.ship).later(app.Order(app.Line(1)))


def test_error_tells_a_task_class_from_its_method(app, jobs):
    jobs.task(app.Invoice)
    with pytest.raises(BadJob, match=r"'discount' of Invoice\.add .*'Decimal'"):
        jobs.later(app.Invoice().add, app.Line(1))
    with pytest.raises(BadJob, match=r"'rate' of Invoice .*'Fraction'"):
        jobs.later(app.Invoice(app.Line(1)).add, None)


def test_unrelated_annotation_is_not_blamed_for_a_missing_one(app, jobs):
    with pytest.raises(BadJob, match="Annotate a parameter"):
        jobs.task(app.ship).later(app.Order(None), note=app.Parcel(1))
    with pytest.raises(BadJob, match="Annotate a parameter"):
        jobs.task(app.pack).later(app.Order(None), app.Parcel(app.Line(1)))


def test_error_for_a_partial_asks_for_a_function_and_hides_its_arguments(app, jobs):
    task = jobs.task(name="ship")(functools.partial(app.ship, note="secret"))
    with pytest.raises(BadJob, match="Make the task a function") as caught:
        task.later(app.Order(None))
    assert "secret" not in str(caught.value)


def test_worker_names_the_annotation_that_keeps_it_from_running_a_queued_job(app, jobs):
    jobs.task(app.bill, name="bill")
    with pytest.raises(BadJob, match=r"'discount' of bill .*'Decimal'"):
        jobs.call({"task": "bill", "args": [Fields("Line", {"number": 1}, {})]})


def test_following_the_advice_makes_the_task_work(app, jobs):
    exec("from decimal import Decimal", vars(app))
    assert jobs.task(app.bill).later(app.Line(1)).status().state == "waiting"


def test_unresolved_annotation_does_not_affect_plain_data(app, jobs):
    assert jobs.task(app.bill).later({"number": 1}).status().state == "waiting"
