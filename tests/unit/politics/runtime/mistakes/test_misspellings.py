"""Which near misses of a setting's name raise, and which may be an older class's own attribute."""

import pytest

from election import BadPolicy
from politics import TokenWorker
from tests.support.logs import logs_warning


def make_worker(attribute):
    return type("Mailer", (TokenWorker,), {attribute: 1})(group="mailer", schedule="@daily", store="memory://")


@pytest.mark.parametrize("name", ["flush_on_stop", "order_priority", "isolate_rows", "last_failover", "time_limits"])
def test_near_miss_of_a_newer_setting_only_warns(name, caplog):
    with logs_warning(caplog, "did you mean"):
        make_worker(name)


@pytest.mark.parametrize("name", ["lease_tll", "on_eror", "jiter", "stiky"])
def test_near_miss_of_a_setting_that_was_always_checked_raises(name):
    with pytest.raises(BadPolicy, match="did you mean"):
        make_worker(name)
