"""A client under gevent or eventlet, whose sockets are not the standard library's class."""

import threading
from collections.abc import Iterator

import pytest

from discovery.remote import Server
from tests.support.processes import python
from tests.support.tls import certificates as certificates
from tests.support.tls import tls
from tests.support.waiting import DEADLINE

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
CLIENT = """
import sys, threading, time
from discovery.errors import CallTimeout
from discovery.remote import TLS, Client, within

address, authority = sys.argv[1:]
client = Client(tls=TLS(authority=authority) if authority else None, connect_timeout=60)
counter = client.proxy(address)

numbers = counter.count()
next(numbers)
numbers.close()
print("closed:", list(numbers))

numbers = counter.count()
next(numbers)
reader = threading.Thread(target=lambda: print("interrupted:", list(numbers)))
reader.start()
time.sleep(0)  # the reader runs until it has to wait
numbers.close()
reader.join()

counter.connect()
try:
    within(counter, 0.1).hang()
except CallTimeout:
    print("timed out")
"""
LATE_PATCH_CLIENT = """
import sys
from discovery.errors import CallTimeout
from discovery.remote import Client, within

counter = Client(connect_timeout=60).proxy(sys.argv[1])
counter.connect()
{patch}
try:
    within(counter, 0.1).hang()
except CallTimeout:
    print("timed out")
"""
AWAITING_CLIENT = """
import asyncio, sys
from discovery.remote import AsyncProxy, Client

{patch}

def call():
    counter = AsyncProxy(Client(connect_timeout=60).proxy(sys.argv[1]))
    print("result:", asyncio.run(counter.connect()), flush=True)

{first_call}
call()
"""


class Counter:
    def __init__(self) -> None:
        self.finish = threading.Event()

    def connect(self) -> None:
        """Leave the client with an idle connection."""

    def count(self) -> Iterator[int]:
        yield 1
        self.hang()

    def hang(self) -> None:
        self.finish.wait(2 * DEADLINE)


@pytest.mark.parametrize("has_tls", [False, True], ids=["TCP", "TLS"])
@pytest.mark.parametrize("library", PATCHES)
def test_client_can_close_a_generator_and_give_up_on_a_call(certificates, library, has_tls):
    counter = Counter()
    server_tls = tls(certificates, "server", None) if has_tls else None
    authority = str(certificates / "ours.pem") if has_tls else ""
    with (
        Server("127.0.0.1", tls=server_tls) as server,
        python(PATCHES[library] + CLIENT, server.serve(counter), authority) as client,
    ):
        try:
            code, output = client.result()
        finally:
            counter.finish.set()
    assert code == 0, output
    assert client.lines[-3:] == ["closed: []", "interrupted: []", "timed out"]


@pytest.mark.parametrize("library", PATCHES)
def test_call_times_out_on_a_connection_from_before_the_patch(library):
    counter = Counter()
    program = LATE_PATCH_CLIENT.format(patch=PATCHES[library])
    with Server("127.0.0.1") as server, python(program, server.serve(counter)) as client:
        try:
            code, output = client.result()
        finally:
            counter.finish.set()
    assert code == 0, output
    assert "timed out" in client.lines


@pytest.mark.parametrize(
    ("library", "first_call"),
    [
        ("gevent", "call()"),
        ("eventlet", "call()"),
        ("gevent", "import gevent; gevent.get_hub().threadpool.apply(call)"),
    ],
    ids=["gevent", "eventlet", "gevent's pool"],
)
def test_awaited_calls_return_after_a_late_patch(library, first_call):
    program = AWAITING_CLIENT.format(patch=PATCHES[library], first_call=first_call)
    with Server("127.0.0.1") as server, python(program, server.serve(Counter())) as client:
        code, output = client.result()
    assert code == 0, output
    assert client.lines.count("result: None") == 2
