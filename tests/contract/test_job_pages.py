"""On memcached and the quorum, no number of lock names pushes a job out of the index."""

import pytest

from election import look
from election.locks import rules
from election.record import Record, State
from election.register import Swap
from election.stores.memcached import name_index
from election.stores.memcached import register as memcached
from election.stores.quorum import register as quorum
from politics import Scheduler
from politics.ops.doctor.quorum_repair import copy_missing_cells
from politics.ops.lock_records import ON_TIME_KEY
from tests.support.observed_worker import Idle
from tests.support.registers import client
from tests.support.servers.memcached import MemcachedStores
from tests.support.waiting import SOON, until

JOB_NOTE = {rules.CONTINUOUS_KEY: True}


@pytest.fixture(params=["single", "quorum"])
def store(request, monkeypatch):
    """A store whose index has only one page that drops names, so that a few locks fill it."""
    monkeypatch.setattr(memcached, "OVERFLOW_PAGES", name_index.OVERFLOW_PAGES[:1])
    monkeypatch.setattr(quorum, "INDEX_CELLS", quorum.INDEX_CELLS[:1])
    monkeypatch.setattr(quorum, "REPAIR_TIMEOUT_SECONDS", SOON)
    with MemcachedStores("quorum+memcached", 3) if request.param == "quorum" else MemcachedStores() as servers:
        fill_first_page(servers)
        yield servers


def fill_first_page(server):
    page = "old\n" * 2047 + "last"
    assert server.ask(f"set politics-names 0 0 {len(page)}\r\n{page}") == "STORED"


def record(note, state=State.OPEN):
    return Record(1, "holder", 1, 1000, state, note=note).encode()


def use_many_locks(register):
    assert all(register.swap_many([Swap(f"order-{number:060}", record({}), None) for number in range(150)]))


def other_names(register):
    return [name for name in register.names() if not name.startswith("order-")]


@pytest.mark.parametrize("options", ["", "?prefix=staging"])
def test_only_jobs_outlast_the_locks(store, options):
    cells = {
        "job": record(JOB_NOTE),
        "job with nested metadata": record({"note": {}}),
        "lock": record({}),
        "readers": record({rules.SHARERS_KEY: {}, rules.RESIGN_REQUESTED_KEY: True}),
        "command": record({rules.LAST_SUCCESS_KEY: 1, rules.DUE_KEY: 1, rules.LAST_HOLD_KEY: 1, ON_TIME_KEY: 1}),
        "failed item": record({"item": 1}, State.VACANT),
        "garbage": b"garbage",
    }
    with client(store.url + options) as register:
        for name, data in cells.items():
            vacant = register.swap(name, record({}, State.VACANT), None)  # as in a first election
            assert register.swap(name, data, vacant)
        assert other_names(register) == sorted(cells)
        use_many_locks(register)
        assert other_names(register) == ["job", "job with nested metadata"]


def test_stopped_workers_stay_listed_even_before_their_first_tick(store):
    names = ["mailer", "shop/bill"]
    with client(store.url) as register:
        for name in names:  # a released record spares the first election its wait
            vacant = register.swap(name, b"", None)
            released = Record(1, "holder", 1, 1000, State.OPEN, store=register.generation(vacant))
            assert register.swap(name, released.encode(), vacant)
        scheduler = Scheduler("shop", store=register)

        @scheduler.cron("0 0 29 2 *")
        def bill():
            pass

        with scheduler, Idle(group="mailer", store=register):
            until(lambda: all(look(register, name).note for name in names))
        use_many_locks(register)
        assert other_names(register) == names


def test_job_is_indexed_again_after_a_restart(store):
    with client(store.url) as register:
        assert register.swap("job", record(JOB_NOTE), None)
        for server in store.members:
            server.restart()
        register.close()
        fill_first_page(store)
        assert register.swap("job", record(JOB_NOTE), None)
        use_many_locks(register)
        assert other_names(register) == ["job"]


@pytest.mark.parametrize("store", ["quorum"], indirect=True)
def test_doctor_carries_a_dead_job_through_a_rolling_restart(store):
    with client(store.url) as register:
        assert register.swap("job", record(JOB_NOTE), None)
        use_many_locks(register)
        until(lambda: not copy_missing_cells(register))
        for server in store.members:
            server.restart()
            register.close()
            until(lambda: not copy_missing_cells(register))
        assert other_names(register) == ["job"]
        assert register.read("job").data == record(JOB_NOTE)
