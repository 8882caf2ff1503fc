"""A wrapper above `@jobs.every` is never called, so the scheduler refuses to start."""

import textwrap

import pytest

from politics import BadPolicy

pytestmark = pytest.mark.usefixtures("fake_clock")

HEAD = """
import functools
from politics import Scheduler, exclusive

jobs = Scheduler("shop")
every = jobs.every(60)
locked = exclusive("stock")

def without_wraps(function):
    return lambda: function()

def route(function):
    return function

def replaced(function):
    return lambda: None

class Task:
    def __init__(self, function):
        functools.update_wrapper(self, function)
"""


def source_of(decorators):
    return "".join(f"@{name}\n" for name in decorators.split()) + "def bill(): ...\n"


def start(source):
    module = {}
    exec(HEAD + source, module)
    module["jobs"].start()
    return module["jobs"]


@pytest.mark.parametrize(
    "decorators", ["locked every", "without_wraps every", "locked without_wraps every", "locked every locked"]
)
def test_wrapper_above_is_rejected(decorators):
    with pytest.raises(BadPolicy, match=r"shop/bill.* decorators"):
        start(source_of(decorators))


def test_wrapper_of_a_static_method_is_rejected():
    with pytest.raises(BadPolicy, match="decorators"):
        start("class Shop:\n" + textwrap.indent(source_of("staticmethod locked every"), "    "))


@pytest.mark.parametrize(
    "decorators",
    ["every locked", "route every", "Task every", "replaced every", "jobs.every(5,name='locked') locked every"],
)
def test_other_decorators_are_accepted(decorators):
    assert start(source_of(decorators)).running


def test_second_function_for_other_callers_is_accepted():
    assert start(source_of("every") + "@locked\ndef view(): return bill()\n").running
