"""Run a function in a forked child."""

import os
import signal
import traceback
from collections.abc import Callable

from tests.support.waiting import DEADLINE, SOON


def forked(work: Callable[[], bool]) -> Callable[[], bool]:
    """Run `work` in a forked child. Return a function that waits for it and returns its result.

    The result is False if the child raises, or hangs and is killed. The test's output then shows how the child ended.
    """
    pid = os.fork()
    if pid == 0:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(round(DEADLINE + SOON))
            assert work(), "the function returned False"
            os._exit(0)
        except BaseException:  # noqa: BLE001 - the child must not return into pytest
            os.write(2, traceback.format_exc().encode())  # the child may have closed the file behind `sys.stderr`
        finally:
            os._exit(2)

    def result() -> bool:
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if status:
            print(f"the forked child exited with status {status}")
        return status == 0

    return result


def in_fork(work: Callable[[], bool]) -> bool:
    """Return the result of `work` in a forked child, or False if it raises."""
    return forked(work)()
