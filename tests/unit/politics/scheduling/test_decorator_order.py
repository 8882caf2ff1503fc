"""A wrapper above `@jobs.every` is never called, so it gets a warning."""

import textwrap

import pytest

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


@pytest.fixture
def warnings_of(fake_clock, own_log):
    def start(source):
        module = {}
        exec(HEAD + source, module)
        module["jobs"].start()
        return [line for line in own_log.messages if "decorators" in line]

    return start


@pytest.mark.parametrize(
    "decorators", ["locked every", "without_wraps every", "locked without_wraps every", "locked every locked"]
)
def test_wrapper_above_is_reported_once(warnings_of, decorators):
    (line,) = warnings_of(source_of(decorators))
    assert "shop/bill" in line


def test_wrapper_of_a_static_method_is_reported(warnings_of):
    assert warnings_of("class Shop:\n" + textwrap.indent(source_of("staticmethod locked every"), "    "))


@pytest.mark.parametrize(
    "decorators",
    ["every locked", "route every", "Task every", "replaced every", "jobs.every(5,name='locked') locked every"],
)
def test_other_decorators_are_not_reported(warnings_of, decorators):
    assert not warnings_of(source_of(decorators))


def test_second_function_for_other_callers_is_not_reported(warnings_of):
    assert not warnings_of(source_of("every") + "@locked\ndef view(): return bill()\n")
