"""A run that has failed under the previous release is finished by ours, and that release ignores the order."""

import json

import pytest

from politics import Group, Scheduler, TokenWorker, resumable
from politics.ops.forget_notices import read_notices
from tests.released import PREVIOUS, run_released
from tests.support.samples import fill, load_sample

JOB = """
def start(kind, function):
    job = resumable(lambda: range(6))(function)
    if kind == "slots":
        TokenWorker(group="shop/bill", iteration_length=120).start(job)
    else:
        jobs = Scheduler("shop")
        jobs.cron("*/2 * * * *", name="bill", on_error="done")(job)
        jobs.start()
"""
OLD_WORKER = f"""
import json, sys
from politics import Group, Scheduler, TokenWorker, resumable
from politics.testing import Rehearsal
{JOB}
kind, step, cells = sys.argv[1], sys.argv[2], json.loads(sys.argv[3])
calls = []

def bill(item):
    calls.append(item)
    assert item != 3

with Rehearsal() as test:
    if step == "ignore":
        test.clock.advance(130)
        for key, data in cells.items():
            test.store.link().swap(key, bytes.fromhex(data), None)
        start(kind, bill)
        test.clock.advance(30)
        assert not calls
    else:
        start(kind, bill)
        while 3 not in calls:
            test.clock.advance(1)
        if step == "pause":
            Group("shop/bill").pause()
            test.clock.advance(250)
        test.clock.advance(1)
    print(json.dumps({{key: cell.data.hex() for key, cell in test.store.cells.items()}}))
"""


def start(kind, function):
    names = {"Scheduler": Scheduler, "TokenWorker": TokenWorker, "resumable": resumable}
    exec(JOB, names)
    names["start"](kind, function)


@pytest.mark.parametrize("kind", ["slots", "ticks"])
@pytest.mark.parametrize(("step", "seconds"), [("fail", 130), ("pause", 380)])
def test_failed_run_is_finished_after_the_upgrade(fake_store, fake_clock, tmp_path, kind, step, seconds):
    cells = json.loads(run_released(PREVIOUS, OLD_WORKER, kind, step, "{}", folder=tmp_path))
    fake_clock.advance(seconds)
    fill(fake_store, cells)
    done = []
    run = Group("shop/bill").retry()
    start(kind, done.append)
    fake_clock.advance(30)
    assert done == [3, 4, 5]
    assert run.poll().ok


@pytest.mark.parametrize("kind", ["slots", "ticks"])
def test_previous_release_leaves_the_order_to_ours(fake_store, fake_clock, tmp_path, kind):
    cells = json.loads(run_released(PREVIOUS, OLD_WORKER, kind, "fail", "{}", folder=tmp_path))
    fake_clock.advance(130)
    register = fill(fake_store, cells)
    Group("shop/bill").retry()
    ordered = json.dumps({key: cell.data.hex() for key, cell in fake_store.cells.items()})
    for key, data in json.loads(run_released(PREVIOUS, OLD_WORKER, kind, "ignore", ordered, folder=tmp_path)).items():
        cell = register.read(key)
        assert register.swap(key, bytes.fromhex(data), cell and cell.version)
    fake_clock.advance(30)
    done = []
    start(kind, done.append)
    fake_clock.advance(30)
    assert done == [3, 4, 5]


@pytest.mark.parametrize("kind", ["slots", "ticks"])
def test_stored_order_continues_a_retry_that_has_failed(fake_store, fake_clock, kind):
    fake_clock.advance(110)
    register = load_sample(fake_store, "2.3.0", "retries")
    runs = [(run.item, run._is_retry) for run in Group(f"shop/{kind}").history()]
    assert runs == [("4", True), ("4", True), ("2", False), ("2", False), ("1", False)]
    assert [*read_notices(register, ["mailer", "shop"])] == ["mailer"]
    done = []
    job = resumable(lambda: range(6))(done.append)
    if kind == "slots":
        TokenWorker(group="shop/slots", iteration_length=3600).start(job)
    else:
        jobs = Scheduler("shop")
        jobs.cron("1 0 * * *", name="ticks")(job)
        jobs.start()
    fake_clock.advance(30)
    assert done == [4, 5]
