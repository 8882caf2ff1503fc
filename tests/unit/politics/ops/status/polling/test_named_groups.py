"""The status of one name costs the same however many names the store holds."""

import contextlib
import json
import uuid

import pytest

from election import open_register
from election.clock import SystemClock
from election.stores.memory import MemoryRegister
from politics import Group
from politics.worker.cron.job_list import JobListWriter
from tests.support.commands import politics
from tests.support.overview import leave_locks


@pytest.mark.parametrize(
    ("name", "leases"), [("order-1", ["order-1"]), ("order-2", ["order-2"]), ("shop", ["shop/bill", "shop/mail"])]
)
def test_status_of_a_name_does_not_list_the_store(
    name: str, leases: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    store = f"memory://{uuid.uuid4().hex}"
    with contextlib.closing(open_register(store)) as register:
        leave_locks(register, ["order-1"])
        JobListWriter(register, "shop", {"shop/bill", "shop/mail"}, SystemClock()).check_if_due()
        monkeypatch.setattr(MemoryRegister, "names", lambda *_: pytest.fail("the store was listed"))

        assert [lease.name for lease in Group(name, store=store).status().leases] == leases
        outcome = politics("status", name, "--json", "--store", store, POLITICS_INTERFACES="203.0.113.1")
        assert [row["group"] for row in json.loads(outcome.out)] == leases
