"""An operator who follows our advice gets one mail to each customer, whatever has happened to the run."""

import tempfile
from pathlib import Path

import pytest

from tests.hosts.mailing import CUSTOMERS
from tests.hosts.network import inside
from tests.released import PREVIOUS, packages_of

LIMIT_SECONDS = 900

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(LIMIT_SECONDS + 10),
    pytest.mark.real_time(reason="a pause that outlasts the lease may repeat an item"),
]


@pytest.mark.parametrize(
    ("store", "interface", "has_old_host"),
    [("postgresql", "status", False), ("postgresql", "dashboard", False), ("memcached", "status", True)],
    ids=str,
)
def test_each_customer_gets_one_mail(store, interface, has_old_host):
    old_packages = str(packages_of(PREVIOUS)) if has_old_host else ""
    with tempfile.TemporaryDirectory(prefix="politics-mailing-") as folder:
        Path(folder).chmod(0o755)  # PostgreSQL runs as another user
        inside("tests.hosts.mailing", folder, store, interface, old_packages, seconds=LIMIT_SECONDS)
        customers, versions, ticks, _ = zip(
            *map(str.split, Path(folder, "mails").read_text().splitlines()), strict=True
        )
    assert list(map(int, customers)) == list(range(1, CUSTOMERS + 1))
    assert len(set(ticks)) == 1
    assert (PREVIOUS in versions) is has_old_host
