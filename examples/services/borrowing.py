"""Borrow a service for exclusive use. It is released even if the borrower crashes.

python borrowing.py provider        in one terminal
python borrowing.py borrower        in another terminal; without an argument it runs both
"""

import os
import subprocess
import sys

from discovery.errors import ServiceOnLoan
from politics import Registry

URL = "distributed://hello_app/HelloWorld"


def local_registry(app: str = "") -> Registry:
    """Return a registry limited to this host. A plain `Registry(app)` covers the whole network."""
    return Registry(app, interfaces=["127.0.0.1"])


class HelloWorld:
    def say_hi(self) -> str:
        return "Hi!"


def provider() -> None:
    registry = local_registry("hello_app")
    registry.register("HelloWorld", HelloWorld())
    registry.serve_forever()


def borrower() -> None:
    with local_registry() as registry:
        hello = registry.lookup(URL, timeout=30)
        print(f"before: {hello.say_hi()}")
        with registry.borrow(URL) as ours:
            print(f"meanwhile, by the borrower: {ours.say_hi()}")
            try:
                registry.lookup(URL, timeout=0.1)
            except ServiceOnLoan as exc:
                print(f"meanwhile, looked up: {exc}")
            try:
                hello.say_hi()  # through a proxy that was looked up before the loan
            except ServiceOnLoan as exc:
                print(f"meanwhile, called: {exc}")
        print(f"after: {registry.lookup(URL, timeout=30).say_hi()}")

        subprocess.run([sys.executable, __file__, "careless borrower"])
        with registry.borrow(URL, timeout=30) as ours:
            print(f"after a borrower's death: {ours.say_hi()}")


def careless_borrower() -> None:
    with local_registry() as registry:
        registry.lookup(URL, timeout=30)
        with registry.borrow(URL, timeout=30):
            print("borrowed by a process that crashes", flush=True)
            os._exit(1)


def main() -> None:
    match sys.argv[1:]:
        case ["provider"]:
            provider()
        case ["borrower"]:
            borrower()
        case ["careless borrower"]:
            careless_borrower()
        case _:
            with subprocess.Popen([sys.executable, __file__, "provider"]) as other:
                try:
                    borrower()
                finally:
                    other.terminate()


if __name__ == "__main__":
    main()
