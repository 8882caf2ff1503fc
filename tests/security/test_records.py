"""Corrupt and malicious lease records neither crash workers nor block them permanently."""

import contextlib
import hashlib
import io
import json
import shlex
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from election import Candidate, Event, Register, ask_to_resign, look, open_register
from election.cell import forget
from election.clock import wall_ms
from election.errors import BadRecord
from election.events import EventKind
from election.record import MAX_NUMBER, Record, State, decode, find_fence
from election.stores.memory import MemoryRegister
from politics import StaticQueueWorker, TokenWorker
from tests.support.commands import politics
from tests.support.fakes import NAME, World
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

OPEN = Record(fence=7, holder="x" * 32, seq=3, ttl_ms=10_000, state=State.OPEN, host="here", pid=42, at_ms=5)
SLOT = {"slot": 2**53 - 2, "work": "running", "left_ms": -(2**53) + 1}
LONG = {"new": "x" * 840}

UNREADABLE = {
    "no record": b"not a lease",
    "nothing": b"",
    "too large": b"x" * 1_000_000,
    "not UTF-8": b'{"v":1,"fence":7,"holder":"\xff"}',
    "UTF-16": OPEN.encode().decode().encode("utf-16"),
    "deep": OPEN.encode()[:-1] + b',"new":' + b"[" * 300 + b"]" * 300 + b"}",
    "a fence without room": OPEN.encode().replace(b'"fence":7', b'"fence":9223372036854775807'),
    "the last fence": OPEN.encode().replace(b'"fence":7', b'"fence":9007199254740991'),
    "another format": OPEN.encode().replace(b'"v":1', b'"v":2'),
    "markup": b"[/x] [link=http://example.com]\x1b[31m\r\n",
}
READABLE = {
    "a field that leaves no room": replace(OPEN, unknown=LONG),
    "done with maximum time left": replace(OPEN, note={"slot": 7, "work": "done", "left_ms": 2**53 - 1}),
    "done with minimum time left": replace(OPEN, note={"slot": 2**53 - 1, "work": "done", "left_ms": -(2**53) + 1}),
    "running with minimum time left": replace(OPEN, note=SLOT),
    "malformed slot": replace(OPEN, note={"slot": {"a": [1]}, "work": "\n[/x]\x1b[31m", "left_ms": "never"}),
    "a large date and process": replace(OPEN, at_ms=2**53 - 1, pid=2**53 - 1, seq=2**53 - 1),
}

unreadable = pytest.mark.parametrize("data", UNREADABLE.values(), ids=UNREADABLE)
readable = pytest.mark.parametrize("record", READABLE.values(), ids=READABLE)


def write(register: Register, data: bytes, name: str = NAME) -> None:
    """Overwrite the key, whatever it contains."""
    cell = register.read(name)
    assert register.swap(name, data, cell.version if cell else None) is not None


@readable
def test_extreme_record_does_not_block_the_job(record: Record) -> None:
    register, done = MemoryRegister(), threading.Semaphore(0)
    write(register, record.encode(), "spoilt")

    class Spoilt(TokenWorker):
        group, iteration_length, lease_ttl, announce = "spoilt", 0.2, 0.5, False

    worker = Spoilt(store=register)
    worker.start(lambda _term: done.release())
    try:
        for _ in range(2):
            assert done.acquire(timeout=DEADLINE)
    finally:
        worker.stop()
    found = look(register, "spoilt")
    assert found is not None
    assert found.fence > record.fence


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=60),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=4),
    max_leaves=20,
)
FIELDS = st.dictionaries(st.sampled_from([*json.loads(OPEN.encode())]) | st.text(max_size=8), JSON, max_size=4)


@given(FIELDS, st.booleans(), st.sampled_from(["", "x" * 700, "☃" * 250, "\ud83d" * 100]))
def test_any_readable_record_has_a_readable_successor(fields: dict[str, Any], ascii_only: bool, padding: str) -> None:
    data = json.dumps({**json.loads(OPEN.encode()), **fields, "pad": padding}, ensure_ascii=ascii_only)
    try:
        found = decode("a", data.encode("utf-8", "surrogatepass"))
    except BadRecord:
        return
    assert str(found).isprintable()
    note = {"slot": 2**53 - 1, "work": "running", "left_ms": -(2**53) + 1}
    successor = replace(
        OPEN, fence=found.fence, host="☃" * 64, pid=2**22, at_ms=2**44, note=note, unknown=found.unknown
    )
    for state in State:
        assert decode("a", replace(successor, state=state).encode()).note == note


def test_last_duplicate_key_wins() -> None:
    record = decode("a", OPEN.encode()[:-1] + b',"fence":8,"fence":9}')
    assert record.fence == 9
    assert decode("a", record.encode()) == record


def test_host_cannot_forge_log_lines() -> None:
    host = "a\n2026-01-01 ERROR all is lost\r\x1b[31m\u202e\ud800" + "x" * 200
    shown = decode("a", replace(OPEN, host=host).encode())
    assert str(shown).isprintable()
    assert len(shown.host) == 64
    assert shown.host.startswith("a\N{REPLACEMENT CHARACTER}2026-01-01 ERROR")


def test_bucket_count_cannot_forge_log_lines(caplog: pytest.LogCaptureFixture) -> None:
    register = MemoryRegister()
    note = {"dealer": "127.0.0.1:9", "n": "2\n2026-01-01 ERROR all is lost\x1b[31m"}
    write(register, replace(OPEN, state=State.HELD, note=note).encode(), "letters")
    worker = StaticQueueWorker(group="letters", buckets=3, store=register, announce=False)
    worker.start(lambda _bucket, _term: None)
    try:
        messages = until(lambda: [item for item in caplog.messages if "the leader has buckets=" in item])
    finally:
        worker.stop()
    assert messages[0].isprintable()


def test_oversized_resign_request_raises_bad_record(tmp_path: Path) -> None:
    """The note grows past the size limit when it is re-encoded as ASCII."""
    register = open_register(f"sqlite:///{tmp_path}/a.db")
    held = {**json.loads(replace(OPEN, state=State.HELD).encode()), "note": {"a": "☃" * 200}}
    write(register, json.dumps(held, ensure_ascii=False, separators=(",", ":")).encode())
    with contextlib.closing(register), pytest.raises(BadRecord, match=NAME):
        ask_to_resign(register, NAME)


@unreadable
def test_corrupt_record_blocks_election_until_forgotten(data: bytes) -> None:
    """After `forget`, candidates wait a full lease, as they do for a lost record."""
    world = World()
    candidate, link = world.candidate(), world.store.link()
    write(link, data)
    for _ in range(3):
        with contextlib.suppress(BadRecord):
            assert candidate.attempt() is None
        world.live(20)
    with pytest.raises(BadRecord, match=NAME):
        candidate.attempt()
    vacant = forget(link, NAME, newer=True, clock=world.clock)
    assert vacant is not None
    assert look(link, NAME) == vacant
    with contextlib.suppress(BadRecord):
        assert candidate.attempt() is None, "a record that was overwritten was not lost"
    world.live(10)
    assert candidate.attempt() is None, "not before a whole lease has passed"
    assert world.candidate().attempt() is None
    world.live(11)
    term = candidate.attempt()
    assert term is not None
    assert wall_ms() - 60_000 < term.fence <= wall_ms()


def test_standby_reports_leaderless_while_the_record_is_corrupt() -> None:
    world, events = World(), list[Event]()
    standby = Candidate(world.store.link(), NAME, world.policy, clock=world.clock, on_event=events.append)
    term, link = world.leader(), world.store.link()
    assert standby.attempt() is None
    write(link, b"not a lease")
    for _ in range(2):
        with pytest.raises(BadRecord):
            standby.attempt()
    assert forget(link, NAME, clock=world.clock)
    term.renew()
    assert standby.attempt() is None
    assert [event.kind for event in events] == [EventKind.LED, EventKind.LEADERLESS, EventKind.LED]


def test_leader_keeps_its_lease_when_its_record_is_forgotten() -> None:
    world = World()
    term, other, link = world.leader(), world.candidate(), world.store.link()
    write(link, b"not a lease")
    world.live(3)
    assert forget(link, NAME, clock=world.clock)
    assert other.attempt() is None
    world.live(30)
    assert term.valid
    found = look(link, NAME)
    assert found is not None
    assert (found.state, found.fence) == (State.HELD, term.fence)
    assert other.attempt() is None


@pytest.mark.parametrize("state", State)
def test_forget_leaves_readable_and_missing_records_alone(state: State) -> None:
    link = World().store.link()
    assert forget(link, NAME) is None
    assert link.read(NAME) is None
    write(link, replace(OPEN, state=state).encode())
    before = link.read(NAME)
    assert forget(link, NAME) is None
    assert link.read(NAME) == before


def test_newer_record_format_is_replaced_only_on_request(tmp_path: Path) -> None:
    url, data = f"sqlite:///{tmp_path}/a.db", b'{"v":2,"fence":7,"new":"%b"}' % (b"x" * 2000)
    with contextlib.closing(open_register(url)) as register:
        write(register, data, "a")
        for use in (Candidate(register, "a").attempt, lambda: ask_to_resign(register, "a")):
            with pytest.raises(BadRecord, match="upgrade"):
                use()
        refused = politics("forget", "a", "--yes", "--store", url)
        assert (refused.status, "upgrade" in refused.err) == (1, True)
        with pytest.raises(BadRecord, match="upgrade"):
            forget(register, "a")
        assert (cell := register.read("a"))
        assert data.startswith(cell.data[:1000])
        assert politics("forget", "a", "--yes", "--newer", "--store", url).status == 0
        assert (found := look(register, "a"))
        assert (found.state, found.fence) == (State.VACANT, 7)


NOW = 1_800_000_000_000


@pytest.mark.parametrize(
    ("data", "fence"),
    [
        (b"", 0),
        (b"not a lease", 0),
        (OPEN.encode()[:-1], 7),
        (b'{"fence": 1799999999999, "v": 2}', 1_799_999_999_999),
        (b'{"fence":%d}' % (NOW + 3_600_000), NOW + 3_600_000),
        (b'{"fence":%d}' % (2 * NOW), 0),
        (b'{"fence":9007199254740991}', 0),
        (b'{"fence":9223372036854775807}', 0),
        (b'{"fence":1799999999999', 0),
        (b'{"fence":1e12}', 0),
        (b'{"fence":-5}', 0),
        (b"x" * 2000 + b'{"fence":7}', 0),
    ],
)
def test_fencing_token_is_recovered_from_a_corrupt_record(data: bytes, fence: int) -> None:
    """A truncated token, or one far in the future, is ignored."""
    assert find_fence(data, NOW) == fence


def test_fencing_token_stays_monotonic_across_forget() -> None:
    world, ahead = World(), wall_ms() + 1_000_000_000
    link = world.store.link()
    write(link, replace(OPEN, fence=ahead).encode()[:-1])
    assert forget(link, NAME, clock=world.clock)
    newcomer = world.candidate()
    assert newcomer.attempt() is None
    world.live(11)
    term = newcomer.attempt()
    assert term is not None
    assert term.fence == ahead + 1


def test_maximum_fencing_token_has_no_successor() -> None:
    world = World()
    link = world.store.link()
    write(link, replace(OPEN, fence=MAX_NUMBER - 1, store="1").encode())
    term = world.leader()
    assert term.fence == MAX_NUMBER
    term.resign()
    with pytest.raises(BadRecord, match="largest possible"):
        world.candidate().attempt()


@pytest.fixture(params=["sqlite", "memcached"])
def store_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """A store URL."""
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/a.db"
    memcached: Memcached = request.getfixturevalue("memcached")
    return f"{memcached.url}?timeout=10"


def show(store_url: str, *words: str) -> None:
    """Run a command, and assert that it neither crashes nor prints escape sequences."""
    done = politics(words[0], "--store", store_url, *words[1:])
    assert done.status in (0, 1), done
    assert "Traceback" not in done.said
    assert "\x1b" not in done.said


def test_commands_display_any_record_safely(memcached: Memcached) -> None:
    store_url = f"{memcached.url}?timeout=10"
    corrupt = {**UNREADABLE, **{name: replace(item, state=State.HELD).encode() for name, item in READABLE.items()}}
    with contextlib.closing(open_register(store_url)) as register:
        for group, data in corrupt.items():
            write(register, data, group)
            show(store_url, "resign", "--timeout", "0", group)
        show(store_url, "status", *corrupt)
        show(store_url, "status", "--json", *corrupt)
        for group in UNREADABLE:
            show(store_url, "lock", "--wait", "0", group, "--", "true")


def test_doctor_reports_corrupt_records(tmp_path: Path) -> None:
    store_url = f"sqlite:///{tmp_path}/a.db"
    with contextlib.closing(open_register(store_url)) as register:
        write(register, OPEN.encode(), "fine")
        for group, data in UNREADABLE.items():
            write(register, data, group)
        done = politics("doctor", "--store", store_url, "--json")
        assert done.status == 1
        (found,) = (item for item in json.loads(done.out) if item["subject"] == "records")
        assert found["level"] == "danger"
        assert shlex.split(found["remedy"]) == ["politics", "forget", "GROUP", "--store", store_url]
        assert all(group in found["text"] for group in UNREADABLE)
        assert "fine" not in found["text"]


@unreadable
def test_forget_command_replaces_a_corrupt_record(data: bytes, store_url: str) -> None:
    group = f"forget {hashlib.sha256(data).hexdigest()[:8]}"
    with contextlib.closing(open_register(store_url)) as register:
        write(register, data, group)
        refused = politics("forget", group, "--newer", "--store", store_url)
        assert refused.status == 2
        assert "--yes" in refused.err
        assert register.read(group).data[:1024] == data[:1024]  # type: ignore[union-attr]
        done = politics("forget", group, "--newer", "--store", store_url, "--yes")
        assert done.status == 0, done
        assert "unreadable" in done.out
        assert "fencing token" in done.out
        found = look(register, group)
        assert found is not None
        assert (found.state, found.forgotten) == (State.VACANT, True)
        again = politics("forget", group, "--newer", "--store", store_url, "--yes")
        assert again.status == 1
        assert "Cannot forget" in again.err


@pytest.mark.parametrize(("answer", "status"), [("y\n", 0), ("n\n", 1), ("\n", 1)])
def test_forget_command_asks_for_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, answer: str, status: int
) -> None:

    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    store_url = f"sqlite:///{tmp_path}/a.db"
    monkeypatch.setattr("sys.stdin", Terminal(answer))
    with contextlib.closing(open_register(store_url)) as register:
        write(register, b"[/x]\x1b[31m", "asked")
        done = politics("forget", "asked", "--store", store_url)
        assert done.status == status, done
        assert r"b'[/x]\x1b[31m'" in done.out
        assert "Replace the record of asked" in done.out
        assert (register.read("asked").data == b"[/x]\x1b[31m") is (status == 1)  # type: ignore[union-attr]


def test_forget_command_fails_without_a_record_or_a_store(tmp_path: Path) -> None:
    done = politics("forget", "nobody", "--store", f"sqlite:///{tmp_path}/a.db", "--yes")
    assert done.status == 1
    assert "record of 'nobody'" in done.err
    done = politics("forget", "nobody", "--servers", "127.0.0.1:1", "--yes")
    assert done.status == 1
    assert "127.0.0.1:1" in done.err
    assert politics("forget", " ", "--store", f"sqlite:///{tmp_path}/a.db").status == 2
