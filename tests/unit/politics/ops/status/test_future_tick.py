"""The check of a job whose recorded tick is in the future, as after a host with a fast clock has led."""

import pytest

from election.record import Record, State
from election.stores.memory import MemoryRegister
from politics.health.status import read_status
from politics.ops.status.health_check import Status, check_problems, check_recent_runs
from politics.ops.status.polling.reading import RowReader
from politics.ops.status.polling.snapshot import PollCache
from politics.ops.status.row import Row
from politics.worker.cron.state import RAN, Tick

NOW = 1_800_000_000


def record_of(tick_ahead: int, state: State, writer_ahead: int) -> Record:
    """Return a record whose tick and last write are so many seconds ahead of the observer's clock."""
    tick_ms = (NOW + tick_ahead) * 1000
    tick = Tick(tick_ms, RAN, following=tick_ms + 60_000, succeeded=tick_ms)
    return Record(1, "me", 1, 10_000, state, "web", 1, at_ms=(NOW + writer_ahead) * 1000, note=tick.note())


def job(tick_ahead: int, state: State, writer_ahead: int) -> Row:
    return Row(read_status("bills", record_of(tick_ahead, state, writer_ahead), NOW, NOW), NOW)


@pytest.mark.parametrize(
    ("tick_ahead", "state", "writer_ahead", "expected"),
    [
        pytest.param(3600, State.HELD, 0, Status.WARNING, id="the leader waits"),
        pytest.param(3600, State.OPEN, 3600, Status.WARNING, id="a scheduler waits"),
        pytest.param(61, State.HELD, 0, Status.WARNING, id="over a minute"),
        pytest.param(59, State.HELD, 0, Status.OK, id="under a minute"),
        pytest.param(3600, State.HELD, 3600, Status.OK, id="the leader runs it by its own clock"),
    ],
)
def test_check_warns_while_the_tick_blocks_the_job(
    tick_ahead: int, state: State, writer_ahead: int, expected: Status
) -> None:
    rows = [job(tick_ahead, state, writer_ahead)]
    for status, text in (check_problems(rows), check_recent_runs(rows, 300)):
        assert status is expected
        assert ("politics forget bills" in text) == (expected is Status.WARNING)


@pytest.mark.parametrize(
    ("state", "writer_ahead", "says_nothing_runs"),
    [
        pytest.param(State.HELD, 0, True, id="the leader waits"),
        pytest.param(State.HELD, 3600, False, id="the leader's clock is fast, or ours is slow"),
        pytest.param(State.OPEN, 3600, False, id="the same with a scheduler between its ticks"),
    ],
)
def test_warning_says_that_nothing_runs_only_if_the_leader_waits(
    state: State, writer_ahead: int, says_nothing_runs: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = PollCache(MemoryRegister())
    snapshot.now = NOW
    monkeypatch.setattr(snapshot, "look", {"bills": record_of(3600, state, writer_ahead)}.get)
    rows = [RowReader("memory://", asks_leaders=False).read(snapshot, "bills", [])]
    for status, text in (check_problems(rows), check_recent_runs(rows, 300)):
        assert status is Status.WARNING
        assert ("nothing" in text) == says_nothing_runs
