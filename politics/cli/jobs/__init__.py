"""The commands for jobs: `politics jobs …` for operators, and the worker."""

import importlib

from election import BadStoreURL
from election.stores.install_hints import install_command


def require_extra() -> None:
    """Check that the `jobs` extra is installed. Commands call this when they run, so `--help` works without it.

    Raises:
        BadStoreURL: it is missing; the message has the install command.
    """
    try:
        importlib.import_module("politics.jobs")
    except ModuleNotFoundError as exc:
        raise BadStoreURL(f"the commands for jobs need a library: {install_command('jobs')} ({exc})") from exc
