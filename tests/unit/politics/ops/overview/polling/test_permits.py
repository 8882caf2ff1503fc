"""A semaphore's name has no record, so `status` points to one of its permits."""

import contextlib
import uuid
from collections.abc import Iterator

import pytest

from election import Lock, Register, open_register
from politics.ops.overview.health_check import Status, check_problems, check_recent_runs
from politics.ops.overview.polling.groups import GroupPoller, no_discovery
from politics.ops.overview.polling.permits import permit_hint
from politics.ops.overview.polling.snapshot import PollCache
from tests.support.overview import leave_locks


@pytest.fixture
def register() -> Iterator[Register]:
    with contextlib.closing(open_register(f"memory://{uuid.uuid4().hex}")) as opened:
        yield opened


def test_the_hint_prefers_a_held_permit(register: Register) -> None:
    assert permit_hint(PollCache(register), "exports") == ""
    leave_locks(register, ["exports/2", "exports/5"])
    assert "'exports/2'" in permit_hint(PollCache(register), "exports")
    with Lock("exports/5", store=register):
        assert "'exports/5'" in permit_hint(PollCache(register), "exports")


def test_the_hint_changes_neither_the_rows_nor_the_result_of_a_check(register: Register) -> None:
    leave_locks(register, ["exports/3"])
    rows = GroupPoller(register, "", ["exports", "mailer"], no_discovery, strict=True).poll()
    assert [row.group for row in rows] == ["exports", "mailer"]
    for row, has_hint in zip(rows, (True, False), strict=True):
        status, text = check_problems([row])
        assert (status, "semaphore" in text) == (Status.CRITICAL, has_hint)
        status, text = check_recent_runs([row], 60.0)
        assert (status, "semaphore" in text) == (Status.UNKNOWN, has_hint)
