"""A task gets the members of a `StrEnum` or `IntEnum` that it was enqueued with."""

import contextlib
import sys
import types
from enum import StrEnum

import pytest

from politics.jobs import Jobs

APPLICATION = """
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum, IntFlag, StrEnum
from typing import TYPE_CHECKING, Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict

if TYPE_CHECKING:
    from decimal import Decimal

class Plan(StrEnum):
    FREE = "free"

    @classmethod
    def _missing_(cls, value):
        return cls.FREE

class Level(IntEnum):
    LOW = 1

class Access(IntFlag):
    READ = 1
    WRITE = 2

class Region(str, Enum):
    NORTH = "north"

type Tree = Plan | list[Tree]
type Many[T] = list[T]
Tariff = NewType("Tariff", Plan)

class Row(NamedTuple):
    name: str
    plan: Plan

class Options(TypedDict):
    name: str
    plan: NotRequired[Plan]

@dataclass
class Account:
    plan: Plan
    level: Level = field(init=False, default=Level.LOW)

    def __post_init__(self):
        self.is_free = self.plan is Plan.FREE

    def describe(self, level: Level, *, other: Plan):
        return self, level, other

@dataclass
class Box[T]:
    content: T

@dataclass
class Parcel(Box[Plan]): ...

def spread(name: str, /, *plans: Plan, price: Decimal | None = None, **levels: Level):
    return name, plans, levels
"""


@pytest.fixture(params=["", "from __future__ import annotations\n"], ids=["deferred", "text"])
def load(request, monkeypatch):
    """Return a function that runs the application with some more code, and returns its names."""

    def load(more=""):
        module = types.ModuleType("plans")
        monkeypatch.setitem(sys.modules, "plans", module)
        exec(request.param + APPLICATION + more, vars(module))
        return vars(module)

    return load


@pytest.fixture
def jobs(tmp_path):
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as made:
        yield made


def stored_call(jobs):
    with jobs.queue("default").claim(timeout=0) as job:
        return job.data


def run_next(jobs):
    """Run the waiting job as a worker would, and return the result without serializing it."""
    return jobs.call(stored_call(jobs)).work()


def arrives_as(load, jobs, annotation, given):
    app = load(f"def echo(value: {annotation}): return value")
    jobs.task(app["echo"]).later(eval(given, app))
    return repr(run_next(jobs)), app


@pytest.mark.parametrize(
    ("annotation", "given"),
    [
        ("Plan", "Plan.FREE"),
        ("'Plan'", "Plan.FREE"),
        ("Level | Plan | None", "Plan.FREE"),
        ("Access", "Access.READ | Access.WRITE"),
        ("Annotated[Level, 'positive']", "Level.LOW"),
        ("Literal[Plan.FREE]", "Plan.FREE"),
        ("Tariff", "Plan.FREE"),
        ("Tree", "[Plan.FREE, [Plan.FREE]]"),
        ("Many[Level]", "[Level.LOW]"),
        ("Sequence['Plan'] | None", "[Plan.FREE]"),
        ("tuple[Plan, ...]", "[Plan.FREE, Plan.FREE]"),
        ("tuple[int, Level]", "[1, Level.LOW]"),
        ("Row", "['free', Plan.FREE]"),
        ("Mapping[str, list[Level]]", "{'a': [Level.LOW]}"),
        ("Options", "{'name': 'free', 'plan': Plan.FREE}"),
        ("list[Account]", "[Account(Plan.FREE)]"),
        ("Box[Level]", "Box(Level.LOW)"),
        ("Parcel", "Parcel(Plan.FREE)"),
        # No member is equal to these, or the annotation has none.
        ("Plan", "'gold'"),
        ("Plan | None", "None"),
        ("Level", "2"),
        ("Level | bool", "True"),
        ("Level | float", "1.0"),
        ("Any", "['free', 1]"),
        ("Decimal", "1"),
    ],
)
def test_argument_arrives_as_it_was_given(load, jobs, annotation, given):
    arrived, app = arrives_as(load, jobs, annotation, given)
    assert arrived == repr(eval(given, app))


@pytest.mark.parametrize(
    ("annotation", "given", "plain"),
    [("Region", "Region.NORTH", "north"), ("dict[Plan, int]", "{Plan.FREE: 1}", {"free": 1})],
)
def test_keys_and_enums_that_format_unlike_their_values_stay_plain(load, jobs, annotation, given, plain):
    arrived, _app = arrives_as(load, jobs, annotation, given)
    assert arrived == repr(plain)


def test_every_kind_of_parameter_gets_members(load, jobs):
    app = load()
    jobs.task(app["spread"]).later("free", "free", "free", name=1)
    assert repr(run_next(jobs)) == repr(("free", (app["Plan"].FREE,) * 2, {"name": app["Level"].LOW}))


def test_method_and_its_object_get_members(load, jobs):
    app = load()
    free, low = app["Plan"].FREE, app["Level"].LOW
    account = jobs.task(app["Account"])(free)
    jobs.later(account.describe, low, other=free)
    arrived = run_next(jobs)
    assert repr(arrived) == repr((account, low, free))
    assert arrived[0].is_free


def test_enum_of_an_enclosing_function_is_found_and_stored_as_its_value(jobs):
    class Size(StrEnum):
        SMALL = "small"

    @jobs.task
    def resize(size: Size):
        return size

    resize.later(Size.SMALL)
    data = stored_call(jobs)
    assert data["args"] == ["small"]
    assert jobs.call(data).work() is Size.SMALL
