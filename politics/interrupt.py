"""How `politics` exits after a SIGINT. It imports only the standard library, as Ctrl-C may have aborted an import."""

import os
import signal
import sys
from typing import NoReturn


def exit_interrupted(command: str | None) -> NoReturn:
    """Exit with 130, except that the commands `lock` and `borrow` die of SIGINT in a terminal's foreground.

    There the signal can have been a Ctrl-C, which the calling script has received too. bash then stops only if we die
    of it. Otherwise it would run its next step, although COMMAND has not run.
    """
    guards_a_command = command in ("lock", "borrow")
    if guards_a_command and _is_in_foreground():
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)  # a container's first process survives it
    sys.exit(128 + signal.SIGINT)


def _is_in_foreground() -> bool:
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:  # there is no controlling terminal, as under cron or on Windows
        return False
