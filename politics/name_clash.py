"""Checks that `import election` and `import discovery` find our packages, and not other modules with those names."""

import importlib.machinery
import importlib.util
import os
import sys
from pathlib import Path

INSTALL_ROOT = Path(__file__).parents[1]
"""The directory that contains all three packages."""
MARKER_SUBPACKAGES = {"election": "stores", "discovery": "beacon"}
"""Our other two packages, each with a subpackage that identifies it."""


def check_name_clash(*names: str) -> None:
    """Check which module `import election` or `import discovery` would find, without importing it.

    Args:
        names: the packages that the caller needs.

    Raises:
        ImportError: one of them is missing or shadowed.
    """
    for name in names:
        marker = MARKER_SUBPACKAGES[name]
        origin = _file_of(name)
        expected = INSTALL_ROOT / name / "__init__.py"
        # False in a zipped or frozen application, and for a daemon that has switched to a user who cannot read it.
        is_on_disk = os.path.exists(expected)
        if origin is None:
            problem = f"it is not installed in {INSTALL_ROOT}. Reinstall politics"
        elif Path(origin) != expected:
            problem = f"{origin} shadows it. Rename that file, or start the application from another directory"
        elif is_on_disk and not (expected.parent / marker).is_dir():
            problem = f"another distribution has overwritten it in {INSTALL_ROOT}. Use an environment without that one"
        else:
            continue
        raise ImportError(f"politics needs its package {name!r}, but {problem}", name=name, path=origin)


def _file_of(name: str) -> str | None:
    """Return the file that a module was imported from, or would be."""
    if name in sys.modules:
        return getattr(sys.modules.get(name), "__file__", None)
    spec = importlib.util.find_spec(name)
    return spec.origin if spec else None


def find_namesakes(directory: str) -> dict[str, Path]:
    """Return the modules in `directory` that have the name of one of our packages but are not ours: name -> file."""
    namesakes = {}
    for name in MARKER_SUBPACKAGES:
        spec = importlib.machinery.PathFinder.find_spec(name, [directory])
        if spec is None or spec.origin is None:  # a directory without `__init__.py` shadows nothing
            continue
        file = Path(spec.origin)
        is_copy_of_ours = file.name == "__init__.py" and (file.parent.parent / "politics" / "name_clash.py").exists()
        if not is_copy_of_ours:
            namesakes[name] = file
    return namesakes
