"""`work_while_leading` hands over on a SIGTERM that nothing else handles, and the process then dies of it."""

import contextlib
import signal
import sys

import pytest

from tests.support.leaks import free
from tests.support.processes import running
from tests.support.waiting import until

PRELUDE = """
import asyncio, functools, multiprocessing, os, signal, sys, time
from pathlib import Path
from politics import leading
from politics.leading import sigterm

sigterm.DEFAULT_GRACE_SECONDS = 600.0  # only a test that shortens it may depend on it
campaign = functools.partial(leading.work_while_leading, store=sys.argv[1], lease_ttl=600, announce=False)

async def work(term):
    try:
        print(term.name, "leads")
        await asyncio.Event().wait()
    finally:
        print(term.name, "cleans up")
        while Path(sys.argv[2], term.name).exists():
            await asyncio.sleep(0.01)
        print(term.name, "has cleaned up with its lease:", term.valid)
"""
ALONE = "asyncio.run(campaign('billing', work))"


@pytest.fixture
def start(old_store, tmp_path):
    """Start a program. The clean-up of its `work` lasts while `tmp_path` has a file with the lease's name."""
    with contextlib.ExitStack() as stack:

        def start(code, ready="billing leads"):
            process = stack.enter_context(running(sys.executable, "-c", PRELUDE + code, old_store, tmp_path))
            process.line(ready)
            return process

        yield start


def test_work_cleans_up_under_its_lease_and_the_process_dies_of_the_signal(start, old_store):
    process = start(ALONE)
    assert process.stop() == -signal.SIGTERM
    assert process.result()[1].endswith("billing has cleaned up with its lease: True")
    assert free(old_store)


def test_standby_ends_without_leading(start):
    start(ALONE)
    standby = start(
        """
async def main():
    task = asyncio.create_task(campaign('billing', work))
    await asyncio.sleep(0)
    print('waits')
    await task
asyncio.run(main())
""",
        ready="waits",
    )
    assert standby.stop() == -signal.SIGTERM
    assert standby.result()[1] == "waits"


@pytest.mark.parametrize("reaction", ["return", "raise OSError"])
def test_work_that_catches_its_cancellation_is_not_started_again(start, old_store, reaction):
    process = start(f"""
async def careless(term):
    try:
        await work(term)
    except asyncio.CancelledError:
        {reaction}
asyncio.run(campaign('billing', careless))
""")
    assert process.stop() == -signal.SIGTERM
    assert process.result()[1].count("billing leads") == 1
    assert free(old_store)


def test_campaign_that_has_finished_waits_for_a_slower_one(start, old_store, tmp_path):
    process = start("""
async def main():
    await asyncio.gather(campaign('billing', work), campaign('mailing', work))
asyncio.run(main())
""")
    process.line("mailing leads")
    (tmp_path / "mailing").touch()
    process.popen.terminate()
    until(lambda: free(old_store, "billing"))
    assert not free(old_store, "mailing")
    (tmp_path / "mailing").unlink()
    process.line("mailing has cleaned up")
    assert process.result()[0] == -signal.SIGTERM
    assert free(old_store, "mailing")


def test_nested_campaigns_both_hand_over(start, old_store):
    process = start("""
async def outer(term):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(campaign('billing', work))
asyncio.run(campaign('mailing', outer))
""")
    assert process.stop() == -signal.SIGTERM
    assert free(old_store, "billing")
    assert free(old_store, "mailing")


@pytest.mark.parametrize(("window", "is_duplicate"), [(600, True), (0, False)])
def test_second_signal_ends_the_wait_unless_it_is_a_duplicate(start, old_store, tmp_path, window, is_duplicate):
    process = start(f"sigterm.DUPLICATE_SIGNAL_SECONDS = {window}\n{ALONE}")
    (tmp_path / "billing").touch()
    process.popen.terminate()
    process.line("cleans up")
    process.popen.terminate()
    if is_duplicate:
        (tmp_path / "billing").unlink()
    assert process.result()[0] == -signal.SIGTERM
    assert free(old_store) == is_duplicate


def test_blocked_event_loop_keeps_its_lease_and_dies_after_the_grace_period(start, old_store):
    process = start("""
sigterm.DEFAULT_GRACE_SECONDS = 0.2
async def blocking(term):
    print('billing leads')
    time.sleep(600)
asyncio.run(campaign('billing', blocking))
""")
    assert process.stop() in (-signal.SIGTERM, 128 + signal.SIGTERM)
    assert not free(old_store)


def test_signal_does_not_wait_for_an_event_loop_that_has_stopped(start):
    process = start("""
async def stopping(term):
    loop.stop()
    await asyncio.Event().wait()
loop = asyncio.new_event_loop()
task = loop.create_task(campaign('billing', stopping))
loop.run_forever()
print('billing leads')
time.sleep(600)
""")
    assert process.stop() == -signal.SIGTERM


def test_earlier_handler_of_the_application_is_left_alone(start):
    process = start(f"signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))\n{ALONE}")
    assert process.stop() == 7


def test_later_handler_that_calls_ours_still_decides_how_the_process_ends(start):
    process = start("""
async def handling(term):
    def handle(*arguments):
        previous(*arguments)
        sys.exit(7)
    previous = signal.signal(signal.SIGTERM, handle)
    await work(term)
asyncio.run(campaign('billing', handling))
""")
    assert process.stop() == 7


def test_default_is_restored_after_the_last_campaign(start):
    process = start(
        """
async def main():
    task = asyncio.create_task(campaign('billing', work))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
asyncio.run(main())
print('default:', signal.getsignal(signal.SIGTERM) is signal.SIG_DFL)
""",
        ready="default:",
    )
    assert "default: True" in process.lines


def test_forked_child_dies_of_an_immediate_sigterm_and_its_parent_goes_on(start, old_store):
    process = start("""
async def forking(term):
    statuses = set()
    for _ in range(10):
        child = multiprocessing.get_context('fork').Process(target=time.sleep, args=(600,))
        child.start()
        child.terminate()
        child.join()
        statuses.add(child.exitcode)
    print('children:', *statuses)
    await work(term)
asyncio.run(campaign('billing', forking))
""")
    assert f"children: {-signal.SIGTERM}" in process.lines
    assert not free(old_store)
