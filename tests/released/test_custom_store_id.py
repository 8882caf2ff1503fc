"""A sample of the format that is new in 1.4.0 opens intact. `data/1.4.0/write.py` shows what it contains."""

import pytest

from election import Register
from election.clock import SystemClock
from election.testing import FaultyStore
from tests.released import releases_from
from tests.support.samples import DATA, load_sample


class ReadOnlyStore(Register):
    def __init__(self, link):
        self.link = link

    def read(self, name):
        return self.link.read(name)

    def swap(self, name, data, expected):
        pytest.fail(f"wrote {name!r}")


@pytest.mark.parametrize("release", releases_from("1.4.0"))
def test_custom_store_keeps_its_identity(release):
    """Otherwise old and new workers would report that they use different stores."""
    register = ReadOnlyStore(load_sample(FaultyStore(SystemClock()), release, "custom_store"))
    assert register.identity() == (DATA / release / "custom_store_identity.txt").read_text().strip()
