"""Chooses the environment variables that the tests and their child processes see.

Too many variables change a result to list them all: our own, proxies, colors, the terminal's size, and those of each
database client. So the tests inherit only the variables in `INHERITED`.
"""

import os
from collections.abc import Mapping
from fnmatch import fnmatchcase
from pathlib import Path

from tests.support.processes import with_whole_lines

INHERITED = (
    # The user, and where programs and libraries are.
    *("HOME", "USER", "LOGNAME", "TMPDIR", "PATH", "LD_*", "DYLD_*", "NIX_*", "JAVA_HOME", "PYENV_*"),
    *("PYTHONPATH", "PYTHONHOME", "PYTHONHASHSEED", "PYTHONUNBUFFERED"),
    # The library must work in every locale and time zone.
    *("LANG", "LC_*", "LOCPATH", "LOCALE_ARCHIVE", "TZ", "TZDIR"),
    # The settings of the tests and their tools.
    *("CI", "COVERAGE_*", "PYTEST_XDIST_*", "TEST_*", "IMITATED_SYSTEM", "SHARDS_*", "TOGETHER_SEED"),
    *("KUBERNETES_BIN", "MONGOD", "MYSQLD", "ZOOKEEPER_CLASSPATH"),
)
FIXED = {
    "POLITICS_INTERFACES": "127.0.0.1",  # keeps mDNS traffic on loopback
    "SHELL": "/bin/sh",
    "TERM": "xterm",
}


def choose_environment() -> None:
    """Replace this process's environment. Call it before importing `discovery`, which reads the shared key."""
    for name in list(os.environ):
        if not any(fnmatchcase(name, pattern) for pattern in INHERITED):
            del os.environ[name]
    for name in ("COLUMNS", "LINES"):
        os.unsetenv(name)  # pytest imports readline, which exports them without updating os.environ
    os.environ.update(with_whole_lines(os.environ | FIXED))


def hide_default_stores(empty_directory: Path) -> None:
    """Keep the tests away from the user's local store and Kubernetes cluster, which need no variable to be found."""
    os.environ["XDG_STATE_HOME"] = str(empty_directory)
    os.environ["KUBECONFIG"] = str(empty_directory / "kubeconfig")


def color_option(variables: Mapping[str, str]) -> str:
    """Return the value of pytest's `--color` that the variables ask for."""
    if variables.get("PY_COLORS") == "0" or variables.get("NO_COLOR"):
        return "no"
    if variables.get("PY_COLORS") == "1" or variables.get("FORCE_COLOR"):
        return "yes"
    return "no" if variables.get("TERM") == "dumb" else "auto"
