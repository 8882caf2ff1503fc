"""A hostile client can reach the public methods of served objects, and nothing else.

python unsafe_evaluation.py [server | client ADDRESS]

In Ruby's DRb, every object has `instance_eval`, so any client can run code. Here there is nothing to disable: an object
cannot evaluate code unless you give it such a method.
"""

import both

from discovery import Client, Server
from discovery.errors import DiscoveryError
from discovery.remote import Address


class Vault:
    combination = "12-34-56"

    def knock(self, who: str) -> str:
        return f"who is there? {who}"

    def _open(self) -> str:
        return self.combination


def server() -> str:
    return Server("127.0.0.1").serve(Vault())


def client(address: str) -> None:
    # A proxy rejects private names locally, so bypass it as a hostile client would.
    vault, attacker = Address.parse(address), Client()
    for name, arguments in (
        ("knock", ["__import__('os').getpid()"]),  # just a string, never evaluated
        ("_open", []),
        ("combination", []),
        ("eval", ["self.combination"]),
        ("__getattribute__", ["combination"]),
        ("__setattr__", ["combination", "0"]),
        ("__reduce__", []),
        ("__class__", []),
        ("__init__.__globals__", []),
    ):
        try:
            print(f"{name}: {attacker.call(vault, name, arguments)}")
        except DiscoveryError as exc:
            print(f"{name}: {type(exc).__name__}: {exc}")
    try:
        attacker.call(vault._replace(object_id="everything"), "list")
    except DiscoveryError as exc:
        print(f"a guess: {type(exc).__name__}: {exc}")


if __name__ == "__main__":
    both.run(server, client)
