"""The run history opens intact."""

from tests.released import written_since
from tests.support.samples import check_history


@written_since("0.3.0")
def test_run_history(store):
    check_history(store)
