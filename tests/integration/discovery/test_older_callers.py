"""A service's `Account` has gained a field that this process's class lacks."""

import dataclasses
import sys

import pytest

from discovery import Registry
from discovery.errors import BadMessage, CannotTravel
from discovery.remote import by_value
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT, running
from tests.support.waiting import DEADLINE, until

PROVIDER = """
import dataclasses, sys
from discovery import Registry
from discovery.remote import by_value

@by_value(name="bank.Account")
@dataclasses.dataclass
class Account:
    name: str
    limit: int = 0
    if sys.argv[2] == "new":
        frozen: bool = False

class Accounts:
    def get(self): return Account("Ann", frozen=True)
    def each(self): yield self.get()
    def save(self, account): return [account.name, account.frozen]

registry = Registry("bank", store=sys.argv[1])
registry.register("Accounts", Accounts(), shared=True, metadata={"class": sys.argv[2]})
registry.serve_forever()
"""


@by_value(name="bank.Account")
@dataclasses.dataclass
class Account:
    name: str
    limit: int = 0


@pytest.mark.parametrize("release", ["today", PREVIOUS])
def test_read_and_save_keeps_the_field_or_raises(release, tmp_path, monkeypatch):
    monkeypatch.setenv("POLITICS_SHARED_KEY", "k" * 32)
    store = f"sqlite:///{tmp_path}/board.db"
    folder = ROOT if release == "today" else packages_of(release)
    command = ["env", f"--chdir={folder}", sys.executable, "-c", PROVIDER, store]
    with running(*command, "new"), running(*command, "old"), Registry(store=store) as registry:
        until(lambda: len(registry.providers()) == 2)
        accounts = registry.find("Accounts?class=new", timeout=DEADLINE)
        account = accounts.get()
        account.name = "Anne"
        assert accounts.save(account) == ["Anne", True]
        with registry.borrow("Accounts?class=new", timeout=DEADLINE) as borrowed:
            [streamed] = borrowed.each()
            assert borrowed.save(streamed) == ["Ann", True]
        with pytest.raises(CannotTravel, match="frozen"):
            accounts.save(dataclasses.replace(account, name="Annie"))
        for received in (account, streamed):
            with pytest.raises(BadMessage, match="frozen"):
                registry.find("Accounts?class=old", timeout=DEADLINE).save(received)
