"""Reports an application's own `election` or `discovery` module, which it cannot import under this command.

The command has already imported our packages of those names, so `import discovery` would silently return ours.
"""

import contextlib
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import typer

from election.runtime.loggers import warn_once
from politics.name_clash import MARKER_SUBPACKAGES, find_namesakes
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

_OUR_PACKAGES = {"politics", *MARKER_SUBPACKAGES}


@contextlib.contextmanager
def reporting_namesakes(location: str) -> Iterator[None]:
    """Wrap the import of `path/to/file.py` or `package.module`. Warn if there is a namesake beside it.

    Raises:
        typer.BadParameter: the application imports the namesake, or the namesake is the target.
    """
    root = _import_root(location)
    namesakes = find_namesakes(str(root))
    target = Path(location).stem if location.endswith(".py") else location.partition(".")[0]
    for name, file in namesakes.items():
        if name == target:
            raise typer.BadParameter(_describe_clash(name, file))
        warn_once(log, "%s", _describe_clash(name, file))
    yield
    for name, file in namesakes.items():
        if any(_imports(source, name) for source in _application_files(root)):
            raise typer.BadParameter(_describe_clash(name, file))


def _describe_clash(name: str, file: Path) -> str:
    return f"`import {name}` gets the package that politics installs, and not {file}. Rename that module"


def _import_root(location: str) -> Path:
    """Return the directory in which Python would look first for the application's absolute imports."""
    if not location.endswith(".py"):
        return Path.cwd()
    directories = Path(os.path.abspath(location)).parents
    return next((each for each in directories if not (each / "__init__.py").is_file()), directories[-1])


def _application_files(root: Path) -> Iterator[Path]:
    """Yield the source files under `root` that have been imported."""
    for name, module in tuple(sys.modules.items()):
        file = Path(getattr(module, "__file__", None) or "")
        is_ours = name.partition(".")[0] in _OUR_PACKAGES
        is_installed = "site-packages" in file.parts  # a virtual environment may be under `root`
        if file.suffix == ".py" and file.is_relative_to(root) and not is_ours and not is_installed:
            yield file


def _imports(source: Path, name: str) -> bool:
    """Return whether a file imports the top-level module `name`, perhaps only inside a function."""
    statement = rf"^[ \t]*(from|import) +{name}\b"
    return re.search(statement, source.read_text(errors="replace"), re.MULTILINE) is not None
