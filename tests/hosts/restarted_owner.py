"""An owner restarts during a loan. Prints as JSON whether its successor honors the loan, and accepts its return.

The arguments are, for the owner and then for its successor, the directory of its packages and when its host gets an
address: `before` it starts, `after` that, or `never`.
"""

import contextlib
import json
import sys

from discovery import Registry
from discovery.errors import LoanLost, ServiceOnLoan
from tests.hosts.changing_hosts import FIRST, provider, set_address, two_hosts
from tests.support.waiting import DEADLINE, until

URL = "distributed://shop/Printer"
OWNER = """
import sys
from discovery import Registry
registry = Registry("shop", store=sys.argv[1], heartbeat=1.5)
registry.register("Printer", url="ipp://print.example.com/P1", description=sys.argv[2])
print("ready", flush=True)
registry.serve_forever()
"""


@contextlib.contextmanager
def owner(registry, store, name, packages, address):
    set_address(FIRST if address == "before" else None)
    with provider(OWNER, store, name, packages=packages) as process:
        if address == "after":
            set_address(FIRST)
        expected = [(name, "127.0.0.1" if address == "never" else FIRST)]
        until(lambda: [(each.service.description, each.server[0]) for each in registry._view.offers()] == expected)
        yield
        process.stop()


def is_free(registry):
    try:
        with registry.borrow(URL, timeout=0):
            return True
    except ServiceOnLoan:
        return False


def main(store, first, second):
    with Registry(store=store) as registry:
        with owner(registry, store, "first", *first):
            loan = registry.borrow(URL, ttl=3600, timeout=DEADLINE)
            loan.__enter__()
        assert loan.lost.wait(DEADLINE)
        with owner(registry, store, "second", *second):
            is_honored = not is_free(registry)
            with contextlib.suppress(LoanLost):
                loan.__exit__(None)
            return {"honored": is_honored, "returned": is_free(registry)}


if __name__ == "__main__":
    with two_hosts() as store:
        print(json.dumps(main(store, sys.argv[1:3], sys.argv[3:5])))
