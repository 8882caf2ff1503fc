"""`politics run` passes its flags to a scheduler whose class overrides `configure`."""

import pytest
import typer

from politics import Scheduler
from politics.cli.run import _make


class Forwarding(Scheduler):
    def configure(self, **options):
        super().configure(**options)


class Narrow(Scheduler):
    def configure(self, *, store=None):
        super().configure(store=store)


def test_override_with_keyword_options_takes_the_usual_flags():
    jobs = _make(Forwarding("shop", store="memory://"), "shop:jobs", {"lease_ttl": 2})
    assert jobs.policy.ttl == 2


@pytest.mark.parametrize(
    ("cls", "option", "advice"),
    [(Forwarding, "time_limit", "time_limit="), (Forwarding, "group", "TokenWorker"), (Narrow, "grace", "options")],
)
def test_flag_that_an_override_cannot_take_is_a_usage_error(cls, option, advice):
    with pytest.raises(typer.BadParameter, match=advice):
        _make(cls("shop", store="memory://"), "shop:jobs", {option: 2})
