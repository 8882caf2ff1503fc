"""How monitoring reports a command of `politics lock` that has failed."""

import contextlib
import json
import time

import pytest

from election import Lock, ReadWriteLock, look, open_register
from politics.health.status import read_status
from politics.ops.status.polling.all_groups import SHOW_ALL_LIMIT
from tests.support.commands import politics
from tests.support.overview import leave_locks

DAY = 86_400


@pytest.fixture
def register(old_store):
    with contextlib.closing(open_register(old_store)) as opened:
        yield opened


@pytest.fixture
def command(old_store):
    def run(name, *words):
        return politics(name, "--store", old_store, *words, POLITICS_INTERFACES="203.0.113.1")

    return run


def failures(register, later=0.0):
    record = look(register, "backup")
    return read_status("backup", record, record.at_ms / 1000, time.time() + later).failures.count


def test_failure_counts_in_a_large_store_until_the_command_succeeds(command, register):
    leave_locks(register, [f"order-{number}" for number in range(2 * SHOW_ALL_LIMIT)])
    for _ in range(3):
        assert command("lock", "backup", "--once-per", "1d", "--", "sh", "-c", "exit 3").status == 3
    checked = command("status", "--check")
    assert (checked.status, "backup" in checked.out) == (1, True)
    (row,) = [row for row in json.loads(command("status", "--json").out) if row["problems"]]
    assert (row["group"], row["failures"], row["error"]) == ("backup", 3, "exit status 3")
    assert failures(register, later=20 * DAY) == 3
    assert command("lock", "backup", "--once-per", "1d", "--", "true").status == 0
    assert failures(register) == 0


@pytest.mark.parametrize(
    ("words", "error"),
    [(["--", "/no/such/command"], "exit status 127"), (["--time-limit", "0.1", "--", "sleep", "600"], "time limit")],
)
def test_one_off_failure_is_reported_for_a_day(command, register, words, error):
    command("lock", "backup", *words)
    assert error in command("status", "--check").out
    assert (failures(register, later=DAY - 3600), failures(register, later=DAY)) == (1, 0)
    assert command("lock", "backup", "--", "true").status == 0
    assert look(register, "backup").note == {}


def test_failure_is_ignored_while_the_lock_is_held_again_and_outlasts_other_holders(command, register):
    command("lock", "backup", "--", "false")
    for lock in (Lock("backup", store=register), ReadWriteLock("backup", store=register).read):
        with lock:
            assert failures(register) == 0
        assert failures(register) == 1


def test_forget_ends_the_warning(command):
    command("lock", "backup", "--once-per", "1d", "--", "false")
    assert command("forget", "backup", "--yes").status == 0
    assert command("status", "--check").status == 0
