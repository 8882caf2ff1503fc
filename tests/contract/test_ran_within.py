"""`status --check --ran-within` with the period of a monthly or a yearly command."""

import sys
from dataclasses import replace

import pytest

from election.locks.rules import LAST_SUCCESS_KEY
from election.record import decode
from tests.contract.conftest import Stores, kinds
from tests.support import warm
from tests.support.commands import politics
from tests.support.waiting import DEADLINE, until

DAY_MS = 86_400_000


@pytest.mark.parametrize("stores", kinds(lambda kind: kind.shared), indirect=True)
def test_old_run_counts_while_the_store_has_its_record(stores: Stores, name: str) -> None:
    lock = ["lock", name, "--once-per", "1d", "--ttl", "2", "--store", stores.url, "--", "true"]
    warm.run([sys.executable, "-m", "politics", *lock], timeout=DEADLINE, check=True)
    register = stores.client()

    def backdate() -> bool:
        cell = register.read(name)
        assert cell is not None
        record = decode(name, cell.data)
        then = record.fence - 365 * DAY_MS
        old = replace(record, fence=then, at_ms=then, note={**record.note, LAST_SUCCESS_KEY: then})
        return register.swap(name, old.encode(), cell.version) is not None

    until(backdate)
    for period, status in (("367d", 0), ("32d", 2)):
        check = ["status", name, "--check", "--ran-within", period, "--store", stores.url]
        outcome = politics(*check, POLITICS_INTERFACES="203.0.113.1")
        assert outcome.status == status, outcome.out
        assert "last successful run" in outcome.out
