"""Keeps the arguments of a `politics` command out of `sys.argv`, and remembers them.

A job's `argparse` would read them there, and Sentry sends `sys.argv` with every event.
"""

import sys

lazy from election.stores.urls.secret_url import hide_password

_removed_arguments: list[str] = []


def remove_arguments() -> None:
    """Leave only the program's name in `sys.argv`."""
    _removed_arguments.extend(sys.argv[1:])
    del sys.argv[1:]


def whole_command_line() -> list[str]:
    """Return `sys.argv` with the removed arguments. Unlike `sys.orig_argv`, it is the same in a server's workers."""
    return [*sys.argv, *map(hide_password, _removed_arguments)]
