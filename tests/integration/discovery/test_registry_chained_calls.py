"""A borrowed object's methods that return the object itself."""

import asyncio
import secrets

import pytest

from discovery import Registry
from discovery.errors import LoanLost, ServiceOnLoan
from discovery.remote import address_of, by_reference
from tests.support.processes import python
from tests.support.waiting import DEADLINE

OWNER = """
import sys
from discovery import Registry
from discovery.remote import by_reference
@by_reference
class Menu:
    def back(self): return phone
    def submenu(self): return Menu()
    def title(self): return "Settings"
class Phone:
    def unlock(self): return self
    def status(self): return {"phone": self}
    def steps(self): yield self
    def menu(self): return Menu()
    def menus(self): yield Menu()
    async def amenu(self): return Menu()
    def home(self): return home
    def is_home(self, menu): return menu is home
    def reboot(self): return "rebooted"
phone, home = Phone(), Menu()
registry = Registry(sys.argv[1], interfaces=["127.0.0.1"])
print(registry.register("Phone", phone, shared=True), flush=True)
registry.serve_forever()
"""


@pytest.fixture
def registry():
    with Registry(interfaces=["127.0.0.1"]) as registry:
        yield registry


@pytest.fixture(scope="module")
def url():
    with python(OWNER, f"app{secrets.token_hex(6)}") as owner:
        yield owner.line("distributed://")


def test_borrower_can_call_the_object_however_it_was_returned(registry, url):
    with registry.borrow(url, timeout=DEADLINE) as phone:
        results = [phone.unlock().unlock(), phone.status()["phone"], *phone.steps(), phone.menu().back()]
        assert [result.reboot() for result in results] == ["rebooted"] * 4


def test_async_borrower_can_chain_calls(registry, url):
    async def chain():
        async with registry.borrow(url, timeout=DEADLINE) as phone:
            unlocked = await phone.unlock()
            return await unlocked.reboot()

    assert asyncio.run(chain()) == "rebooted"


def test_device_that_returns_itself_shares_its_loan_with_nobody(registry, url):
    with registry.borrow(url, timeout=DEADLINE) as phone:
        unlocked = phone.unlock()
        with pytest.raises(ServiceOnLoan):
            registry.proxy(str(address_of(unlocked))).reboot()
    with pytest.raises(LoanLost):
        unlocked.reboot()


def test_references_end_with_their_loan_wherever_they_were_passed(registry, url):
    with registry.borrow(url, timeout=DEADLINE) as phone:
        menus = [phone.home(), phone.menu(), phone.menu().submenu(), phone.amenu(), *phone.menus()]
        menus += [registry.proxy(str(address_of(menu))) for menu in menus]
        assert [menu.title() for menu in menus] == ["Settings"] * 10
        assert phone.home() == menus[0]
        assert phone.is_home(menus[0])
    with registry.borrow(url, timeout=DEADLINE) as phone:
        assert phone.home().title() == "Settings"
        for menu in menus:
            with pytest.raises(LoanLost):
                menu.title()
    assert registry.lookup(url, timeout=DEADLINE).home().title() == "Settings"


@by_reference
class Axis:
    def move(self):
        return "moved"


def test_reference_ends_when_the_owner_ends_the_loan_even_in_the_owners_process(registry):
    name = f"Stage{secrets.token_hex(6)}"
    registry.register(name, Axis)
    with pytest.raises(LoanLost, match="returned during a loan"), registry.borrow(name) as stage:  # noqa: PT012
        axis = stage.new()
        assert axis.move() == "moved"
        registry.unregister(name)
        axis.move()
