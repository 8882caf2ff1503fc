"""A process of `calls`. Its arguments are the kind of RPC, and for a client, the address that the server has printed.

A client reads the name of an argument and a count from each line of stdin. It prints the CPU seconds that both
processes need for one call. An earlier release runs this program too, so it imports nothing from `tests`.
"""

import random
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

ARGUMENTS = {
    "a small tuple": ("job", 1, "text"),
    "100 small dicts": [{"id": number, "name": f"item {number}", "price": number / 7} for number in range(100)],
    "100 kB in one line": "x" * 100_000,
    "100 kB in 2,000 lines": "A line of text, with fifty characters in it, too.\n" * 2000,
    "100 kB of bytes": random.Random(0).randbytes(100_000),
}
HOST = "127.0.0.1"


class Echo:
    def echo(self, value: object) -> object:
        return value

    def cpu_time(self) -> float:
        return time.process_time()


class PyroEcho(Echo):
    def echo(self, value: object) -> object:
        return decode_pyro_bytes(value)

    def cpu_time(self) -> float:  # Pyro5 exposes no inherited method
        return time.process_time()


def decode_pyro_bytes(value: object) -> object:
    """Pyro5 delivers bytes as a dict with base64 text, which the application has to decode."""
    return sys.modules["serpent"].tobytes(value) if type(value) is dict else value


def serve(kind: str) -> object:
    """Start a server, and return its address."""
    if kind == "Pyro5":
        from Pyro5.api import Daemon, expose

        daemon = Daemon(host=HOST)
        threading.Thread(target=daemon.requestLoop, daemon=True).start()
        return daemon.register(expose(PyroEcho)())
    from discovery.remote import Server

    return Server(HOST, shared_key="" if kind == "unsigned" else None).serve(Echo())


def connect(kind: str, address: str) -> tuple[Any, Callable[[object], object]]:
    """Return a proxy, and a function that echoes a value through it."""
    if kind == "Pyro5":
        from Pyro5.api import Proxy

        proxy = Proxy(address)
        return proxy, lambda value: decode_pyro_bytes(proxy.echo(value))
    from discovery.remote import Client

    proxy = Client(shared_key="" if kind == "unsigned" else None).proxy(address)
    return proxy, lambda value: proxy.echo(value)


def measure(kind: str, address: str) -> None:
    proxy, echo = connect(kind, address)
    for line in sys.stdin:
        what, _, count = line.rpartition(" ")
        argument = ARGUMENTS[what]
        assert echo(argument) == argument  # every contender delivers the same finished result
        before = proxy.cpu_time() + time.process_time()
        for _ in range(int(count)):
            echo(argument)
        print((time.process_time() + proxy.cpu_time() - before) / int(count), flush=True)


if __name__ == "__main__":
    # Until a process has freed a large block, glibc keeps returning pages to the kernel. The cost of that depends on
    # the heap's layout, and changes any contender's time for 100 kB by up to 80% from one program to the next.
    bytes(4 << 20)
    if len(sys.argv) == 3:
        measure(*sys.argv[1:])
    else:
        print(serve(sys.argv[1]), flush=True)
        sys.stdin.read()
