"""The loan journal opens intact."""

import pytest

from discovery import Registry
from discovery.errors import ServiceOnLoan
from election.stores.memory import MemoryRegister
from tests.released import written_since


@written_since("0.3.0")
def test_device_in_the_loan_journal_stays_on_loan(samples, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(samples))
    monkeypatch.setattr("discovery.registry.lending.journal._network_namespace", lambda: 0)
    # The samples fix the service's name. Over mDNS, the tests of two releases would compete for it.
    with Registry("lab", store=MemoryRegister()) as registry:
        url = registry.register("Phone", url="adb://one")
        with pytest.raises(ServiceOnLoan), registry.borrow(url):
            pass
