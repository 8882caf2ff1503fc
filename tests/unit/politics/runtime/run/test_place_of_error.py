"""Which line of the application an error is attributed to."""

import dataclasses
import json

import pytest
import yaml

from politics.runtime.run.stack import describe_traceback, place_of_error, rebuild_traceback


def parse(text="{"):
    return json.loads(text)


def wrap():
    try:
        parse()
    except ValueError as error:
        raise OSError("bad invoice") from error


def wrap_without_cause():
    try:
        parse()
    except ValueError:
        raise OSError("bad invoice") from None


def wrap_error_of_another_process():
    raise OSError("bad invoice") from ValueError("no traceback")


def group():
    raise ExceptionGroup("two invoices", [error_of(parse), error_of(wrap_without_cause)])


@dataclasses.dataclass(frozen=True)
class Invoice:
    total: int = 0


def change_invoice():
    Invoice().total = 1


def parse_in_cython():
    yaml.load("{", yaml.CSafeLoader)


def wrap_error_of_generated_code():
    exec("try:\n  1 / 0\nexcept Exception as error:\n  raise OSError from error", {})


def error_of(function):
    with pytest.raises(Exception) as caught:  # noqa: PT011
        function()
    return caught.value


@pytest.mark.parametrize(
    ("function", "culprit", "offset"),
    [
        (parse, parse, 1),
        (wrap, parse, 1),
        (wrap_without_cause, wrap_without_cause, 4),
        (wrap_error_of_another_process, wrap_error_of_another_process, 1),
        (group, parse, 1),
        (change_invoice, change_invoice, 1),
        (parse_in_cython, parse_in_cython, 1),
        (wrap_error_of_generated_code, wrap_error_of_generated_code, 1),
    ],
)
def test_place_is_the_innermost_own_line_of_the_root_cause(function, culprit, offset):
    line = culprit.__code__.co_firstlineno + offset
    assert place_of_error(error_of(function)) == f"test_place_of_error.py:{line} in {culprit.__name__}"


def test_isolated_run_has_the_same_place_for_an_error_in_cython():
    error = error_of(parse_in_cython)
    rebuilt = OSError().with_traceback(rebuild_traceback(describe_traceback(error.__traceback__)))
    assert place_of_error(rebuilt) == place_of_error(error)


def test_error_that_was_never_raised_has_no_place():
    assert place_of_error(OSError()) == ""


def test_long_names_are_shortened_around_the_line_number():
    code = parse.__code__.replace(co_filename=f"/srv/{'發票' * 50}.py", co_name="parse" * 50)
    place = place_of_error(error_of(lambda: type(parse)(code, globals())("{")))
    assert f".py:{code.co_firstlineno + 1} in parse" in place
    assert len(json.dumps(place)) < 150
