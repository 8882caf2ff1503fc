"""Tests in several processes: `pytest --processes 4`.

The first process reads all tests and forks the others, each of which takes a test when it is done with one, and sends
back what came of it. Where each process reads the tests itself, as with pytest-xdist, this takes a tenth of the time.

Those with the same `@pytest.mark.one_process("name")` run in one process, one after the other.
"""

import atexit
import itertools
import os
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Iterator
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from typing import IO, Any

import pytest
from _pytest.runner import runtestprotocol

WAITING = ("hosts", "integration", "jobs", "contract")
"""The folders whose tests wait for most of their time. Those of the others compute."""
RESULTS = pytest.StashKey[Connection]()
"""Where a process sends the reports of its tests; the first process has none."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option."""
    parser.addoption("--processes", type=int, default=0, help="how many processes run the tests")


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    """Run the tests in as many processes as are asked for, if any are."""
    config: Any = session.config
    if not config.option.processes or config.option.collectonly or session.testsfailed:
        return None
    batches, missing = in_batches(session.items), {item.nodeid: item for item in session.items}
    config._tmp_path_factory.getbasetemp()  # in which each process makes a folder
    config.get_terminal_writer().flush()
    if warm := sys.modules.get("tests.support.warm"):
        warm.interpreter()  # for all of them
    results: list[Any] = []
    with tempfile.TemporaryFile(buffering=0) as queue:  # each process reads on where another one has stopped
        queue.write(b"".join(number.to_bytes(4, "big") for number in range(len(batches))))
        queue.seek(0)
        children = [fork(session, number, batches, queue, results) for number in range(config.option.processes)]
    try:
        while results:
            for each in wait(results):
                try:
                    reports = each.recv()
                except (EOFError, ConnectionResetError):
                    results.remove(each)
                    continue
                for report in reports:
                    missing.pop(report.nodeid, None)
                    config.hook.pytest_runtest_logreport(report=report)
            if session.shouldfail:
                raise session.Failed(session.shouldfail)
    finally:
        for each in results:
            each.close()  # so its process ends after the present test
        ended = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
    for item in missing.values():
        why = f"has no result: the processes of tests ended with {ended}"
        config.hook.pytest_runtest_logreport(
            report=pytest.TestReport(item.nodeid, item.location, {}, "failed", why, "call")
        )
    return True


def in_batches(items: list[pytest.Item]) -> list[list[pytest.Item]]:
    """Return what a process takes at once: tests that belong together, most of them first, and then each other test.

    These go through all files at the same pace, so that some compute while others wait. Otherwise processors rest in
    one half of a run, and everybody waits for them in the other. The last are some that compute, which are short.
    """
    together: dict[str, list[pytest.Item]] = {}
    places: dict[pytest.Item, float] = {}
    sizes, seen = Counter(item.path for item in items), Counter[Path]()
    for item in items:
        if mark := item.get_closest_marker("one_process"):
            together.setdefault(mark.args[0], []).append(item)
        else:
            pace = 0.8 if item.path.parent.name in WAITING else 1.0
            places[item] = pace * seen[item.path] / sizes[item.path]
        seen[item.path] += 1
    alone = [[item] for item in sorted(places, key=places.__getitem__)]
    return sorted(together.values(), key=len, reverse=True) + alone


def fork(
    session: pytest.Session, number: int, batches: list[list[pytest.Item]], queue: IO[bytes], results: list[Any]
) -> int:
    """Start a process that runs tests, add where it sends their results, and return its id."""
    receiver, sender = Pipe(duplex=False)
    results.append(receiver)
    if child := os.fork():
        sender.close()
        return child
    status = 1
    try:
        for each in results:
            each.close()
        taken = iter(lambda: queue.read(4), b"")
        work(session, number, (item for place in taken for item in batches[int.from_bytes(place, "big")]), sender)
        status = 0
    except (KeyboardInterrupt, BrokenPipeError):  # the first process has said, or says, what happened
        pass
    except BaseException:
        traceback.print_exc()
        raise
    finally:
        atexit._run_exitfuncs()
        os._exit(status)


def work(session: pytest.Session, number: int, tests: Iterator[pytest.Item], results: Connection) -> None:
    """Run these tests in this process, which needs a temporary folder and files for captured output of its own."""
    config: Any = session.config
    config._tmp_path_factory._basetemp /= f"process{number}"
    config._tmp_path_factory._basetemp.mkdir()
    capture = config.pluginmanager.getplugin("capturemanager")
    capture.stop_global_capturing()
    capture.start_global_capturing()
    capture.suspend_global_capture()
    config.stash[RESULTS] = results
    try:
        for item, following in itertools.pairwise(itertools.chain(tests, [None])):
            config.hook.pytest_runtest_protocol(item=item, nextitem=following)
    finally:
        session._setupstate.teardown_exact(None)  # after Ctrl-C servers of fixtures still run


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    """Run a test, and send its reports to the first process."""
    results = item.config.stash.get(RESULTS, None)
    if results is None:
        return None
    results.send(runtestprotocol(item, nextitem=nextitem, log=False))
    return True
