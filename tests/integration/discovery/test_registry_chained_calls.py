"""A borrowed object's methods that return the object itself."""

import asyncio
import secrets

import pytest

from discovery import Registry
from discovery.errors import ServiceOnLoan
from discovery.remote import address_of
from tests.support.processes import python
from tests.support.waiting import DEADLINE

OWNER = """
import sys
from discovery import Registry
from discovery.remote import by_reference
@by_reference
class Menu:
    def back(self): return phone
class Phone:
    def unlock(self): return self
    def status(self): return {"phone": self}
    def steps(self): yield self
    def menu(self): return Menu()
    def reboot(self): return "rebooted"
phone = Phone()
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


def test_result_is_an_ordinary_proxy_for_others_and_after_the_loan(registry, url):
    with registry.borrow(url, timeout=DEADLINE) as phone:
        unlocked = phone.unlock()
        with pytest.raises(ServiceOnLoan):
            registry.proxy(str(address_of(unlocked))).reboot()
    assert unlocked.reboot() == "rebooted"
    with registry.borrow(url, timeout=DEADLINE, holder="another"), pytest.raises(ServiceOnLoan):
        unlocked.reboot()
