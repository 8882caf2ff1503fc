"""The job queue commands: `politics work` (in `work`) and `politics jobs` (in `operate`)."""

import importlib

from election import BadStoreURL
from election.runtime.install_hints import install_hint


def require_extra(feature: str = "This command") -> None:
    """Check that the `jobs` extra is installed. Commands call this when they run, so `--help` works without it.

    Raises:
        BadStoreURL: it is missing; the message has the install command.
    """
    try:
        importlib.import_module("politics.jobs")
    except ModuleNotFoundError as exc:
        raise BadStoreURL(f"{feature} needs a library ({exc}). {install_hint('jobs')}") from exc
