"""A store and its driver leave the application's random numbers, signal handlers and exceptions alone."""

import contextlib
import math
import random
import select
import socket
import time
import traceback
from collections.abc import Callable
from typing import Any

import pytest
import yaml

from election import StoreUnavailable, open_register
from election.stores.quorum.parallel import Link
from politics import Lock, TokenWorker
from politics.jobs import Queue
from politics.jobs.databases import server_pool
from tests.contract.conftest import Stores, each_store, with_a_server
from tests.support.alarms import Alarm, alarm_soon
from tests.support.processes import free_port
from tests.support.waiting import DEADLINE


@each_store(lambda _: True)
def test_driver_does_not_draw_from_the_applications_generator(stores: Stores, name: str) -> None:
    state = random.getstate()
    register = stores.client()
    register.read(name)
    register.swap(name, b"one", None)
    assert random.getstate() == state


@with_a_server
def test_timeout_of_a_signal_handler_is_not_taken_for_an_outage(stores: Stores, name: str) -> None:
    assert stores.server
    with (
        contextlib.closing(open_register(stores.through(timeout=DEADLINE))) as register,
        contextlib.ExitStack() as stack,
    ):
        register.read(name)
        stores.server.freeze()
        stack.callback(stores.server.thaw)
        with pytest.raises(Alarm), alarm_soon():
            Lock(name, store=register).acquire(timeout=0)


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=pytest.mark.xdist_group(kind)) for kind in ("postgresql", "mysql")]
)
@pytest.mark.parametrize("idle_seconds", [0.0, math.inf], ids=["in the probe", "in the statement"])
def test_timeout_of_a_signal_handler_passes_through_the_queue(
    kind: str, idle_seconds: float, server_of: Callable[[str], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_pool, "PROBE_AFTER_IDLE_SECONDS", idle_seconds)
    server = server_of(kind)
    with contextlib.closing(Queue(server.url)) as queue, contextlib.ExitStack() as stack:
        queue.size()
        server.freeze()
        stack.callback(server.thaw)
        with pytest.raises(Alarm), alarm_soon():
            queue.put("letter")


def test_timeout_of_a_signal_handler_does_not_send_the_queue_to_the_next_server() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"mysql://root@127.0.0.1:{silent.getsockname()[1]},127.0.0.1:{free_port()}/shop?timeout={DEADLINE:g}"
        with pytest.raises(Alarm), alarm_soon(lambda: select.select([silent], [], [], DEADLINE)), Queue(url) as queue:
            queue.put("letter")


def test_error_that_the_caller_is_handling_keeps_its_variables() -> None:
    def charge(customer: str) -> None:
        raise KeyError(customer)

    try:
        charge("Alice")
    except KeyError as error:
        with pytest.raises(StoreUnavailable):
            open_register(f"redis://127.0.0.1:{free_port()}").read("stock")
        *_, (frame, _line) = traceback.walk_tb(error.__traceback__)
    assert frame.f_locals == {"customer": "Alice"}


def test_timeout_of_a_signal_handler_is_not_a_failure_of_a_quorums_server() -> None:
    class Interrupted(socket.socket):
        def recv(self, *_: int) -> bytes:
            time.sleep(DEADLINE)  # a real read does not block, so a signal rarely meets it
            return b""

    link = Link(0, "127.0.0.1", free_port(), DEADLINE)
    link.socket = Interrupted()
    with pytest.raises(Alarm), alarm_soon():
        link.receive()
    assert (link.socket, link.error) == (None, "")


def test_workers_store_is_a_plain_string() -> None:
    class Mailer(TokenWorker):
        group = "mailer"

        def perform(self, term: object) -> None: ...

    url = f"redis://:secret@127.0.0.1:{free_port()}"
    assert yaml.safe_load(yaml.safe_dump(Mailer(store=url).store)) == url
