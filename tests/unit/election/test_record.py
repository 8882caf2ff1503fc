"""Encoding and decoding of lease records, and validation of lease names."""

import contextlib
import json
import re
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from election import BadPolicy
from election.errors import BadRecord
from election.record import MAX_RECORD_BYTES, Record, State, check_name, decode

RECORD = Record(fence=7, holder="me", seq=3, ttl_ms=10_000, state=State.HELD, host="here", pid=42, at_ms=5)
SMALL = st.text(max_size=8)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.floats(allow_nan=False, allow_infinity=False) | SMALL,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(SMALL, inner, max_size=3),
    max_leaves=5,
)
NAT = st.integers(0, 2**53 - 1)
HOST = st.text(st.characters(categories=["L", "N"]), max_size=8)
RECORDS = st.builds(
    Record,
    fence=NAT,
    holder=SMALL,
    seq=NAT,
    ttl_ms=st.integers(1, 3_600_000),
    state=st.sampled_from(State),
    host=HOST,
    pid=NAT,
    at_ms=NAT,
    asked=st.booleans(),
    forgotten=st.booleans(),
    note=st.dictionaries(SMALL, JSON, max_size=2),
    orders=st.dictionaries(SMALL, JSON, max_size=2),
    unknown=st.dictionaries(st.text(max_size=8).map(lambda key: f"new {key}"), JSON, max_size=2),
    store=st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=64) | st.just("g1"),
)


def truncations(record: Record) -> tuple[Record, ...]:
    """Return the record with all fields, without its unknown fields, and without its orders too."""
    return record, replace(record, unknown={}), replace(record, unknown={}, orders={})


@given(RECORDS)
def test_round_trip_drops_only_what_does_not_fit(record: Record) -> None:
    try:
        data = record.encode()
    except BadPolicy:  # too long
        return
    assert len(data) <= MAX_RECORD_BYTES
    read = decode("a", data)
    assert read in truncations(record)
    left_out = len(json.dumps(record.unknown)) + len(json.dumps(record.orders)) * (read.orders != record.orders)
    assert read == record or left_out + len(data) > MAX_RECORD_BYTES - 100


@given(st.binary(max_size=1100) | JSON.map(lambda value: json.dumps(value).encode()))
def test_arbitrary_bytes_raise_bad_record(data: bytes) -> None:
    with pytest.raises(BadRecord, match="'the name'"):
        decode("the name", data)


@given(
    st.dictionaries(st.sampled_from([*json.loads(RECORD.encode()), "store"]), JSON | st.just(float("nan")), max_size=3)
)
def test_arbitrary_fields_are_rejected_or_rewritable(fields: dict[str, Any]) -> None:
    data = json.dumps({**json.loads(RECORD.encode()), **fields}).encode()
    try:
        record = decode("a", data)
    except BadRecord:
        return
    assert decode("a", record.encode()) == record


@pytest.mark.parametrize(
    "data",
    [b'"new":NaN', b'"new":1e999', b'"note":[]', b'"fence":-1', b'"fence":true', b'"fence":1.0', b'"ttl_ms":0',
     b'"ttl_ms":3600001', b'"fence":9007199254740992', b'"at_ms":9007199254740992', b'"forgotten":1',
     b'"store":1', b'"store":null', b'"store":"' + b"g" * 65 + b'"', b'"store":"\xc3\xa9"', b'"store":"\\n"',
     b'"new":' + b"[" * 100 + b"]" * 100, b'"note":{"a":' + b'{"b":' * 100 + b"1" + b"}" * 101,
     b'"seq":null', b'"state":"free"', b'"v":2', b'"holder":5', b'"asked":1', b'"new":"' + b"x" * 1000 + b'"'],
)  # fmt: skip
def test_invalid_field_is_rejected(data: bytes) -> None:
    with pytest.raises(BadRecord, match="'a'"):
        decode("a", RECORD.encode()[:-1] + b"," + data + b"}")


@pytest.mark.parametrize("field", ["fence", "holder", "seq", "ttl_ms", "state"])
def test_missing_field_is_named_in_the_error(field: str) -> None:
    fields = json.loads(RECORD.encode())
    del fields[field]
    with pytest.raises(BadRecord, match=field):
        decode("a", json.dumps(fields).encode())


@given(RECORDS, st.sampled_from([b"1E9", b"1e300", b"0.10", b"1e999", b"NaN", b"-Infinity", b"2.5", b"1e16", b"-0"]))
def test_decoded_record_can_be_rewritten_in_every_state(record: Record, number: bytes) -> None:
    with contextlib.suppress(BadPolicy, BadRecord):
        data = record.encode()
        found = decode("a", data[: -len(b"}")] + b',"number":[' + b",".join([number] * 20) + b"]}")
        for state in State:
            for asked in (True, False):
                again = replace(found, state=state, asked=asked).encode()
                assert len(again) <= MAX_RECORD_BYTES
                assert decode("a", again).unknown in (found.unknown, {})


def test_unknown_field_that_grows_on_encoding_is_dropped() -> None:
    data = RECORD.encode()[:-1] + b',"later":[' + b",".join([b"1E15"] * 100) + b"]}"
    assert len(data) < MAX_RECORD_BYTES
    assert decode("a", data).encode() == RECORD.encode()


@given(RECORDS, NAT, NAT, st.dictionaries(SMALL, JSON, max_size=2))
def test_rewriter_matches_encode(record: Record, seq: int, at_ms: int, note: dict[str, Any]) -> None:
    with contextlib.suppress(BadPolicy):
        assert record.rewriter()(seq, at_ms, note) == replace(record, seq=seq, at_ms=at_ms, note=note).encode()
        made = replace(record, seq=seq, at_ms=at_ms, note=note)
        assert decode("a", record.rewriter()(seq, at_ms, note)) in truncations(made)


@pytest.mark.parametrize("note", [{"a": object()}, {"a": float("nan")}, {"a": {1, 2}}, 5, ["list"], {("t",): 1}])
def test_non_json_note_is_rejected(note: Any) -> None:
    with pytest.raises(BadPolicy, match="note"):
        replace(RECORD, note=note).encode()


def test_deeply_nested_note_is_rejected() -> None:
    deep: Any = {}
    for _ in range(100_000):
        deep = {"a": deep}
    with pytest.raises(BadPolicy):
        Record(1, "me", 1, 1, State.HELD, note=deep).encode()
    while deep:
        deep = deep.pop("a")


def test_oversized_note_is_rejected() -> None:
    with pytest.raises(BadPolicy, match="Shorten"):
        replace(RECORD, note={"a": "x" * MAX_RECORD_BYTES}).encode()


def test_full_record_fits_in_every_state() -> None:
    free = MAX_RECORD_BYTES - len(replace(RECORD, note={"a": ""}, state=State.VACANT).encode())
    full = replace(RECORD, note={"a": "x" * free})
    assert len(replace(full, state=State.VACANT, asked=False).encode()) == MAX_RECORD_BYTES
    assert decode("a", replace(full, asked=True).encode()).asked
    with pytest.raises(BadPolicy):
        replace(RECORD, note={"a": "x" * (free + 1)}).encode()


@pytest.mark.parametrize("store", ["g" * 65, "é", "a\n"])
def test_invalid_generation_is_rejected(store: str) -> None:
    with pytest.raises(BadPolicy, match="generation"):
        replace(RECORD, store=store).encode()


def test_empty_generation_is_omitted() -> None:
    assert b"store" not in RECORD.encode()
    assert decode("a", replace(RECORD, store="g1").encode()) == replace(RECORD, store="g1")


@pytest.mark.parametrize("state", State)
def test_record_of_another_generation_is_a_forgotten_vacancy(state: State) -> None:
    record = replace(RECORD, state=state, store="g1")
    assert record.found_in("g1") is record
    for other in ("g2", ""):
        found = record.found_in(other)
        assert found == replace(record, state=State.VACANT, forgotten=True, foreign=True)


@pytest.mark.parametrize(("state", "native"), [(State.HELD, True), (State.VACANT, True), (State.OPEN, False)])
def test_record_without_a_generation_is_foreign_only_if_open(state: State, native: bool) -> None:
    record = replace(RECORD, state=state)
    assert record.found_in("") is record
    assert record.found_in("g1").foreign is not native


def test_str_shows_host_pid_and_fence() -> None:
    assert str(RECORD) == "here:42 (fence 7)"


@pytest.mark.parametrize("name", ["a", "Zürich ☃", "x" * 80, "é" * 40])
def test_valid_name(name: str) -> None:
    assert check_name(name) == name


@pytest.mark.parametrize("name", ["", "  ", "x" * 81, "é" * 41, "a\nb", "a\0", "\ud800", None, 5, b"a"])
def test_invalid_name(name: Any) -> None:
    with pytest.raises(BadPolicy, match="name"):
        check_name(name)


@pytest.mark.parametrize(
    ("name", "suggestion"),
    [
        ("https://example.com/" + "x" * 80, "https://example.com/" + "x" * 32 + "-"),
        ("\u5099\u4efd" * 14, "\u5099\u4efd" * 8 + "\u5099-"),
        ("\u0646\u06cc\u0645\u200c\u0641\u0627\u0635\u0644\u0647", "\u0646\u06cc\u0645 \u0641\u0627\u0635\u0644\u0647"),
        ("nightly\u200b", "nightly"),
        ("\u200d" + "x" * 100, "x" * 52 + "-"),
    ],
    ids=["URL", "Chinese", "Persian", "pasted", "both"],
)
def test_suggested_name_is_valid_and_unique(name: str, suggestion: str) -> None:
    offered = []
    for invalid in (name, name + "2"):
        with pytest.raises(BadPolicy) as raised:
            check_name(invalid)
        (found,) = re.findall("Try '(.*)'$", str(raised.value))
        assert found.startswith(suggestion)
        assert check_name(f"{found}/next") == f"{found}/next"
        offered.append(found)
    assert len(set(offered)) == 2
