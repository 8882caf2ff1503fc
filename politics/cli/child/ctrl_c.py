"""Passes on a Ctrl-C that only the COMMAND of `politics lock`, `borrow` or `register` has received.

COMMAND has its own process group, which owns the terminal. A shell script stops only if it gets SIGINT too, and the
program that it is waiting for dies of that signal. An exit status of 130 is not enough.
"""

import os
import signal
import sys
from typing import NoReturn


class CommandInterrupted(Exception):
    """Ctrl-C has killed COMMAND. Unwinding releases the lease, and `main` then calls `interrupt_caller`."""


def interrupt_caller() -> NoReturn:
    """Send SIGINT to our process group, as the terminal would have, and die of it."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.killpg(0, signal.SIGINT)  # not by its ID: in a container that may be 1, which means every other process
    sys.exit(128 + signal.SIGINT)  # a container's first process survives the signal
