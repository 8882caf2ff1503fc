"""A ring's client whose connection breaks or is canceled, while the ring itself lives on."""

import os
import signal
import weakref
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from discovery.errors import ConnectionLost, RequestCanceled
from discovery.remote import Address, Client, Server
from discovery.rings import Registration, RingFinger, RingServer, registration
from discovery.rings.space import RemoteSpace
from tests.support.forks import in_fork
from tests.support.processes import python
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until

HOST = "127.0.0.1"
JOB = ("job", 1)
LONG_PERIOD = 3600  # seconds; no renewal can remove a tuple during the test


class Printer:
    pass


@pytest.fixture
def server():
    with RingServer(port=0, host=HOST, announce=False) as server:
        yield server


@pytest.fixture
def relay(server):
    with Proxy(server.port) as relay:
        yield relay


@pytest.fixture
def finger(relay):
    with Server(HOST) as own, Client(server=lambda: own) as client:
        yield RingFinger([f"{HOST}:{relay.port}"], client=client)


@pytest.mark.parametrize(("method", "expected"), [("taking", JOB), ("taking_all", [JOB])])
def test_cancel_after_the_confirmation_was_sent_reports_the_tuple(server, relay, method, expected):
    server.space.write(JOB)
    lost_servers = []
    with Client(lost=lost_servers.append) as client, ThreadPoolExecutor() as threads:
        ring = RemoteSpace(client, Address("ring", HOST, relay.port))
        request = getattr(ring, method)(JOB)
        assert request.result() == expected
        relay.answers.clear()
        confirming = threads.submit(request.confirm)
        until(lambda: len(server.space) == 0)
        request.cancel()
        with pytest.raises(ConnectionLost) as caught:
            confirming.result(DEADLINE)
    assert caught.value.maybe_executed
    assert caught.value.value == expected
    assert lost_servers == []


def test_cancel_before_the_confirmation_puts_the_tuple_back(server, finger):
    server.space.write(JOB)
    request = finger.lookup_ring_any(DEADLINE).taking(JOB)
    assert request.result() == JOB
    request.cancel()
    with pytest.raises(RequestCanceled):
        request.confirm()
    assert server.space.read(JOB, DEADLINE) == JOB


FORKING_WORKER = """
import multiprocessing, os, sys, threading
from concurrent.futures import ProcessPoolExecutor
from discovery import RingFinger

def work(job):
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        print("child", pool.submit(os.getpid).result(), flush=True)
        threading.Event().wait()

ring = RingFinger([sys.argv[1]]).lookup_ring_any(60)
if sys.argv[2] == "move":
    ring.move(work, ("job", None))
else:
    with getattr(ring, sys.argv[2])(("job", None)) as job:
        work(job)
"""


@pytest.mark.parametrize("method", ["taking", "taking_all", "move"])
def test_tuple_of_a_killed_worker_returns_although_its_forked_child_lives(server, method):
    server.space.write(JOB)
    with python(FORKING_WORKER, f"{HOST}:{server.port}", method) as worker:
        child = int(worker.line("child ").split()[1])
        try:
            assert server.space.read_all(JOB) == []
            worker.kill()
            assert server.space.read(JOB, DEADLINE) == JOB
        finally:
            os.kill(child, signal.SIGKILL)


@pytest.fixture
def ring(server):
    with Client() as client:
        yield RemoteSpace(client, Address("ring", HOST, server.port))


def test_fork_inside_a_block_leaves_the_take_to_the_parent(server, ring):
    server.space.write(JOB)
    with ring.taking(JOB):
        assert in_fork(lambda: ring.read_all(JOB) == [])
    assert len(server.space) == 0


def test_child_confirms_a_bare_take_on_the_connection_of_a_finished_block(server, ring):
    server.space.write_all([JOB, JOB])
    finished = ring.taking(JOB)
    with finished:
        pass
    handed_over = ring.taking(JOB)
    assert handed_over._call._connection is finished._call._connection
    assert handed_over.result() == JOB
    assert in_fork(lambda: handed_over.confirm() is None)
    handed_over.cancel()
    assert len(server.space) == 0


def test_fork_hook_does_not_keep_a_finished_take_alive(server, ring):
    server.space.write(JOB)
    request = ring.taking(JOB)
    with request:
        call = weakref.ref(request._call)
    del request
    assert call() is None


def test_registration_replaces_its_tuple_after_a_broken_connection(server, relay, finger):
    events = server.space.notify(None, registration.ANY_SERVICE)
    with Registration(Printer(), finger=finger, period=LONG_PERIOD, retry=0.05) as printer:
        assert printer.wait(DEADLINE)
        relay.cut()
        assert [events.get(DEADLINE).kind for _ in range(3)] == ["write", "write", "delete"]
        assert len(server.space) == 1
    assert len(server.space) == 0


def test_closing_a_registration_before_it_reconnects_removes_its_tuple(server, relay, finger, monkeypatch):
    monkeypatch.setattr(registration, "retry_forever", partial(registration.retry_forever, first=3600.0))
    monkeypatch.setattr(registration, "_LEFTOVER_TIMEOUT_SECONDS", DEADLINE)
    with Registration(Printer(), finger=finger, period=LONG_PERIOD, retry=3600) as printer:
        assert printer.wait(DEADLINE)
        relay.cut()
        until(lambda: not printer.wait(0))
    assert len(server.space) == 0


def test_registration_that_is_closed_during_an_outage_expires(server, relay, finger):
    with Registration(Printer(), finger=finger, period=0.2, retry=0.05) as printer:
        assert printer.wait(DEADLINE)
        relay.refuse()
    until(lambda: len(server.space) == 0)


def test_tuple_whose_write_got_no_response_expires(server, relay, finger):
    writes = server.space.notify("write", registration.ANY_SERVICE)
    relay.lose_answer_to(b"write")
    with Registration(Printer(), finger=finger, period=0.2, retry=0.05) as printer:
        assert printer.wait(DEADLINE)
        assert [writes.get(DEADLINE).kind for _ in range(2)] == ["write", "write"]
        until(lambda: len(server.space) == 1)
