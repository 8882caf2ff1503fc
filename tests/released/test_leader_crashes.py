"""A long-running leader continues the stored count of crashes, and the previous release reports that count."""

import pytest

from election import look
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import Group
from tests.released import PREVIOUS, run_released, written_since
from tests.support.leaders import beat, service
from tests.support.samples import load_sample
from tests.support.waiting import STEADY_TTL, until

PRINT_REASONS = """
import sys
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import Group

name, data = sys.argv[1:]
register = FaultyStore(SystemClock()).link()
register.swap(name, bytes.fromhex(data), None)
print(*(problem.reason for problem in Group(name, store=register).status().problems))
"""


@written_since("2.1.0")
@pytest.mark.parametrize(("name", "kind"), [("catalog", service), ("shop.beat", beat)])
def test_fifth_crash_is_reported_by_both_releases(tmp_path, release, name, kind):
    register = load_sample(FaultyStore(SystemClock()), release, "leader_crashes")
    stored = look(register, name)
    with kind(name, store=register, lease_ttl=STEADY_TTL, announce=False):
        until(lambda: look(register, name).fence > stored.fence)
        assert [problem.reason for problem in Group(name, store=register).status().problems] == ["failing"]
        data = register.read(name).data
    assert b"failing" in run_released(PREVIOUS, PRINT_REASONS, name, data.hex(), folder=tmp_path).split()
