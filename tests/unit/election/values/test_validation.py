"""Range checks for numeric settings."""

import math

import pytest

from election.values.validation import check_number


@pytest.mark.parametrize("value", [0, 65, 2.0, True, "2", None, math.nan])
def test_invalid_integer_error_names_the_setting_and_the_value(value):
    with pytest.raises(LookupError, match=f"threads .* not {value!r}"):
        check_number(value, "threads", minimum=1, maximum=64, integer=True, error=LookupError)


def test_bounds_are_inclusive_but_infinity_is_rejected():
    for value in (0, 0.5, 1):
        check_number(value, "weight", maximum=1)
    with pytest.raises(ValueError, match="weight"):
        check_number(math.inf, "weight")
