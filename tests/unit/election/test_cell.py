"""`LeaseCell`: building and writing records."""

import json
import os
from dataclasses import replace

import pytest

from election.cell import LeaseCell, ask_to_resign, read_record, write_orders
from election.errors import BadRecord
from election.record import MAX_RECORD_BYTES, MAX_STATE_LENGTH, State, decode
from election.stores.memory import MemoryRegister
from election.testing import FakeClock, FaultyStore
from tests.support.fakes import NAME


@pytest.fixture
def cell() -> LeaseCell:
    return LeaseCell(MemoryRegister(), NAME)


def test_records_have_increasing_sequence_numbers(cell: LeaseCell) -> None:
    records = [cell.record(7, State.HELD, ttl=0.1004, note={"a": 1}, before=None) for _ in range(3)]
    assert [record.seq for record in records] == [1, 2, 3]
    assert {(record.holder, record.pid) for record in records} == {(cell.id, os.getpid())}
    assert (records[0].ttl_ms, records[0].note) == (101, {"a": 1})
    assert LeaseCell(cell.register, NAME).id != cell.id


def test_orders_and_unknown_fields_are_inherited_but_the_note_is_not(cell: LeaseCell) -> None:
    first = cell.record(7, State.HELD, ttl=1.0, note={"a": 1}, before=None)
    assert (first.orders, first.unknown) == ({}, {})
    before = replace(first, orders={"stop": True}, unknown={"later": 2}, asked=True, forgotten=True)
    after = LeaseCell(cell.register, NAME).record(8, State.HELD, ttl=1.0, note={}, before=before)
    assert (after.orders, after.unknown) == (before.orders, before.unknown)
    assert (after.note, after.asked, after.forgotten) == ({}, False, False)


def test_longest_note_of_a_released_version_still_fits(cell: LeaseCell) -> None:
    record = cell.record(7, State.HELD, ttl=10.0, note={"a": ""}, before=None)
    fields = json.loads(record.encode())
    released = ("v", "fence", "holder", "ttl_ms", "state", "host", "pid", "seq", "at_ms", "asked", "note")
    size = len(json.dumps({key: fields[key] for key in released}, separators=(",", ":")))
    longest = {"a": "x" * (MAX_RECORD_BYTES - size - MAX_STATE_LENGTH + len(State.HELD))}
    assert decode(NAME, replace(record, note=longest).encode()).note == longest


def test_vacancy_is_posted_only_to_an_empty_cell(cell: LeaseCell) -> None:
    posted = cell.post_vacancy(7, ttl=1.0, note={"slot": 1}, before=None)
    assert posted is not None
    record, version = posted
    assert (record.state, record.fence, record.note) == (State.VACANT, 7, {"slot": 1})
    assert cell.read() == (record, version)
    assert cell.post_vacancy(8, ttl=1.0, note={}, before=None) is None
    assert cell.read() == (record, version)


def test_swap_requires_the_current_version(cell: LeaseCell) -> None:
    assert cell.read() == (None, None)
    first = cell.record(7, State.HELD, ttl=1.0, note={}, before=None)
    version = cell.swap(first, None)
    second = cell.record(7, State.OPEN, ttl=1.0, note={}, before=None)
    assert cell.swap(second, version) is not None
    assert cell.swap(first, version) is None
    assert read_record(cell.register, NAME)[0] == second


def test_record_has_the_generation_of_the_version_it_replaces() -> None:
    store = FaultyStore(FakeClock())
    cell = LeaseCell(store.link(), NAME)
    posted = cell.post_vacancy(7, ttl=1.0, note={}, before=None)
    assert posted is not None
    assert posted[0].store == ""
    version = posted[1]
    store.restore(store.cells)
    restored = cell.read()[1]
    assert cell.swap(cell.record(8, State.HELD, ttl=1.0, note={}, before=None, over=version), version) is None
    cell.swap(cell.record(8, State.HELD, ttl=1.0, note={}, before=None, over=restored), restored)
    record, _ = cell.read()
    assert record is not None
    assert (record.store, record.state) == ("2", State.HELD)


@pytest.mark.parametrize("state", State)
def test_writing_orders_keeps_a_restored_record_foreign(state: State) -> None:
    store = FaultyStore(FakeClock())
    cell = LeaseCell(store.link(), NAME)
    before = replace(cell.record(7, state, ttl=1.0, note={"a": 1}, before=None), unknown={"b": 2}, store="1")
    store.corrupt(NAME, before.encode())
    store.restore(store.cells)
    assert ask_to_resign(cell.register, NAME) is None
    ordered = write_orders(cell.register, NAME, lambda record: {"foreign": record.foreign})
    assert ordered is not None
    assert ordered.state is State.VACANT
    assert decode(NAME, store.cells[NAME].data) == replace(before, orders={"foreign": True})


def test_unreadable_cell_raises(cell: LeaseCell) -> None:
    cell.register.swap(NAME, b"mine!", None)
    with pytest.raises(BadRecord, match=NAME):
        cell.read()
