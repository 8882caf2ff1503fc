"""Explains the errors that a target's siblings cause when they hide other modules.

`politics run app/jobs.py` puts `app` first on `sys.path`, as Python does for a script. `app/redis.py` then hides the
driver, and `app/types.py` hides the standard library's module from the new process of an isolated run.
"""

import contextlib
import itertools
import os
import pkgutil
import sys
import traceback
from collections.abc import Iterator
from importlib.machinery import PathFinder
from pathlib import Path

import typer

from election import BadPolicy, ElectionError, stores
from politics.cli.common import print_error

_STORES_DIRECTORY = Path(stores.__file__).parent


@contextlib.contextmanager
def explaining_hidden_modules(targets: list[str]) -> Iterator[None]:
    """If a driver's import or an isolated run's start fails, add which siblings of a target may be the cause."""
    files = dict[Path, str]()  # absolute, because the application may change directory -> `:NAME` or ""
    for target in targets:
        location = target if target.endswith(".py") else target.rpartition(":")[0]
        if location.endswith(".py"):
            files[Path(os.path.abspath(location))] = target.removeprefix(location)
    try:
        yield
    except Exception as error:
        with contextlib.suppress(OSError):  # a deployment may have removed the current directory
            _explain(error, files)
        raise


def _explain(error: Exception, files: dict[Path, str]) -> None:
    for file, name_suffix in files.items():
        siblings = [sibling for sibling in _hiding_modules(file.parent) if _may_have_caused(sibling, error)]
        if siblings:
            names = " or ".join(os.path.join(file.parent.name, sibling.name) for sibling in siblings)
            _add_hint(error, f"Note that {names} may hide a module of the same name. {_remedy(file, name_suffix)}")
            return


def _hiding_modules(directory: Path) -> Iterator[Path]:
    """Yield the modules and packages in `directory` whose names the rest of `sys.path` has too. Imports nothing."""
    elsewhere = [entry for entry in sys.path if Path(entry).resolve() != directory.resolve()]
    for module in pkgutil.iter_modules([str(directory)]):
        hidden = PathFinder.find_spec(module.name, elsewhere)
        if hidden and hidden.origin:  # a plain directory has no origin
            yield directory / (module.name if module.ispkg else f"{module.name}.py")


def _may_have_caused(sibling: Path, error: Exception) -> bool:
    if isinstance(error, BadPolicy) and str(error).startswith("isolate_runs cannot load the job"):
        return True  # the new process may have died without saying what it imported
    cause = error.__cause__ or error
    files = [Path(entry.filename) for entry in traceback.extract_tb(cause.__traceback__)]
    store_files = list(itertools.dropwhile(lambda file: not file.is_relative_to(_STORES_DIRECTORY), files))
    if not store_files:
        return False
    # A store has imported the sibling instead of its driver. The sibling either lacked a name, or raised an error.
    lacks_name = isinstance(cause, ImportError | AttributeError) and _is_imported(sibling)
    return lacks_name or any(file.is_relative_to(sibling) for file in store_files)


def _is_imported(sibling: Path) -> bool:
    """Return whether the sibling has been imported under its bare name."""
    file = getattr(sys.modules.get(sibling.stem), "__file__", None)
    return file is not None and Path(file).is_relative_to(sibling)


def _remedy(file: Path, name_suffix: str) -> str:
    """Suggest the file's dotted name, which keeps its directory off `sys.path`. `name_suffix` is `:NAME` or ""."""
    root = file.parent.parent  # the file's own directory counts as a package even without an __init__.py
    while (root / "__init__.py").is_file() and root != root.parent:
        root = root.parent
    parts = file.relative_to(root).with_suffix("").parts
    is_script = file.parent == Path.cwd() and not file.with_name("__init__.py").is_file()
    if is_script or not all(part.isidentifier() for part in parts):
        return "Rename it"
    place = "" if root == Path.cwd() else f" in {root}"
    return f"Rename it, or use `politics run {'.'.join(parts)}{name_suffix}`{place}"


def _add_hint(error: Exception, hint: str) -> None:
    if isinstance(error, typer.Exit):  # its cause has been printed already
        print_error(hint)
    elif isinstance(error, ElectionError):  # `main` prints only its message
        error.args = (f"{error}. {hint}",)
    else:
        error.add_note(hint)
