"""Call a job as a plain function."""

from datetime import datetime
from zoneinfo import ZoneInfo

from politics.testing import FakeTerm
from shop.jobs import bill


def test_bills_are_dated_by_their_tick(capsys):
    tick = datetime(2030, 5, 1, 3, 0, tzinfo=ZoneInfo("Europe/Berlin"))
    bill(FakeTerm(tick=tick))
    assert "the bills of 2030-05-01" in capsys.readouterr().out
