"""`HistoryWriter` writes many histories in few requests, and loses none."""

import uuid

import pytest

from politics import run_history
from politics.worker.history import writer as writer_module
from politics.worker.history.writer import HistoryWriter, local_run
from tests.support.registers import client, with_prefix, with_timeout
from tests.support.servers.proxy import Proxy
from tests.support.waiting import SOON, until


@pytest.fixture
def names():
    return [f"shop/{uuid.uuid4().hex}" for _ in range(64)]


@pytest.fixture
def proxy(memcached):
    with Proxy(memcached.port) as link:
        yield link


@pytest.fixture(autouse=True)
def _patient_close(monkeypatch):
    monkeypatch.setattr(writer_module, "CLOSE_TIMEOUT_SECONDS", SOON)


def through(proxy):
    return f"memcached://127.0.0.1:{proxy.port}"


def write(url, names, iteration=1):
    with client(url) as register:
        writer = HistoryWriter(register)
        for name in names:
            writer.add(name, local_run(iteration * 1000, 0.5, "done", iteration=iteration, fence=iteration))
        writer.close()


def histories(url, names):
    """Return the distinct histories of the names, as tuples of iterations."""
    with client(url) as register:
        return {tuple(run.iteration for run in run_history(name, store=register)) for name in names}


@pytest.mark.parametrize("prefix", ["", "staging"])
def test_histories_share_their_requests(proxy, names, prefix):
    url = with_prefix(through(proxy), prefix) if prefix else through(proxy)
    write(url, names)
    assert proxy.request_count < len(names) / 2
    assert histories(url, names) == {(1,)}


def test_each_history_goes_to_the_server_of_its_lease(memcached, own_memcached, names):
    url = f"{memcached.url},{own_memcached.address}"
    write(url, names)
    assert histories(url, names) == {(1,)}


def test_batch_without_a_response_loses_and_doubles_no_run(memcached, proxy, names):
    proxy.lose_answer_to(bytes(100))  # a history's padding
    write(through(proxy), names)
    assert proxy.lost == 1
    assert histories(memcached.url, names) == {(1,)}


def test_batch_that_never_arrives_is_written_again(memcached, proxy, names):
    def go_silent_after_the_first_read(response):
        if bytes(100) in response:
            proxy.alter = bytes
            proxy.forget()
        return response

    write(memcached.url, names)
    proxy.alter = go_silent_after_the_first_read
    write(with_timeout(3, through(proxy)), names, iteration=2)
    assert histories(memcached.url, names) == {(2, 1)}


def test_batch_that_conflicts_keeps_the_runs_of_both_writers(memcached, proxy, names):
    def write_after_the_first_read(response):
        if bytes(100) in response:
            proxy.alter = bytes
            write(memcached.url, names, iteration=2)
        return response

    write(memcached.url, names)
    proxy.alter = write_after_the_first_read
    write(through(proxy), names, iteration=3)
    assert histories(memcached.url, names) == {(3, 2, 1)}


@pytest.mark.real_time(reason="a pause looks like a silent store")
def test_close_waits_while_a_slow_store_responds(memcached, proxy, names, monkeypatch):
    monkeypatch.setattr(writer_module, "CLOSE_TIMEOUT_SECONDS", 2.0)
    monkeypatch.setattr(writer_module, "MAX_BATCH_SIZE", 2)
    proxy.delay = 0.025  # over 3 s in all
    write(through(proxy), names)
    assert histories(memcached.url, names[-1:]) == {(1,)}


def test_close_does_not_wait_for_a_silent_store(memcached, proxy, names, monkeypatch):
    monkeypatch.setattr(writer_module, "CLOSE_TIMEOUT_SECONDS", 0.05)
    with proxy.holding(proxy.requests):
        write(through(proxy), names)
    until(lambda: histories(memcached.url, names) == {(1,)})
