"""An owner's host gets a new address during several loans. Prints as JSON whether each device is free after its block.

Half of the blocks end before the borrower has noticed that its connection is dead. The owner of the device `wildcard`
also restarts. Its URL is on its own host, so the borrower sees another URL after the move.
"""

import asyncio
import contextlib
import json

from discovery import Registry
from discovery.errors import LoanLost, ServiceOnLoan
from tests.hosts.changing_hosts import CLIENT, FIRST, REMOTE, SECOND, provider, set_address, two_hosts
from tests.support.waiting import DEADLINE, until

DEVICES = ("object", "url", "async", "lost-object", "lost-url", "lost-async", "wildcard")
OWNER = """
import socket, sys
from discovery import Registry
class Printer:
    pass
registry = Registry("shop", store=sys.argv[1])
for device in sys.argv[2:]:
    if device == "wildcard":
        listener = socket.create_server(("", 6310))
        registry.register("Printer", url="ipp://0.0.0.0:6310", device=device)
    elif device.endswith("url"):
        registry.register("Printer", url=f"ipp://print.example.com/{device}", device=device)
    else:
        registry.register("Printer", Printer(), device=device)
print("ready", flush=True)
registry.serve_forever()
"""


def url(device):
    return f"distributed://shop/Printer?device={device}"


def is_free(registry, device):
    try:
        with registry.borrow(url(device), timeout=0):
            return True
    except ServiceOnLoan:
        return False


def main(store, stack):
    set_address(CLIENT)
    set_address(FIRST, on=REMOTE)
    stack.enter_context(provider(OWNER, store, *DEVICES[:-1], on=REMOTE))
    restarting = stack.enter_context(provider(OWNER, store, "wildcard", on=REMOTE))
    registry = stack.enter_context(Registry(store=store))
    loans = {device: registry.borrow(url(device), ttl=3600, timeout=DEADLINE) for device in DEVICES}
    for device, loan in loans.items():
        if device.endswith("async"):
            asyncio.run(loan.__aenter__())
        else:
            loan.__enter__()

    restarting.stop()
    set_address(SECOND, on=REMOTE)
    stack.enter_context(provider(OWNER, store, "wildcard", on=REMOTE))
    until(lambda: [offer.server[0] for offer in registry._view.offers()] == len(DEVICES) * [SECOND])

    results = {}
    for device, loan in loans.items():
        if device.startswith("lost"):
            assert loan.lost.wait(DEADLINE)
        assert not is_free(registry, device)
        with contextlib.suppress(LoanLost):
            if device.endswith("async"):
                asyncio.run(loan.__aexit__(None))
            else:
                loan.__exit__(None)
        results[device] = is_free(registry, device)
    return results


if __name__ == "__main__":
    with two_hosts() as store, contextlib.ExitStack() as stack:
        print(json.dumps(main(store, stack)))
