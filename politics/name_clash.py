"""Checks that `import election` and `import discovery` find our packages, and not other modules with those names."""

import importlib.util
import sys
from pathlib import Path

INSTALL_ROOT = Path(__file__).parents[1]
"""The directory that contains all three packages."""
MARKER_SUBPACKAGES = {"election": "stores", "discovery": "beacon"}
"""Our other two packages, each with a subpackage that identifies it."""


def check_name_clash() -> None:
    """Check which modules `import election` and `import discovery` would find, without importing them.

    Raises:
        ImportError: one of them is missing or shadowed.
    """
    for name, marker in MARKER_SUBPACKAGES.items():
        spec = None if name in sys.modules else importlib.util.find_spec(name)
        origin = spec.origin if spec else getattr(sys.modules.get(name), "__file__", None)
        expected = INSTALL_ROOT / name / "__init__.py"
        if origin is None:
            problem = f"it is not installed in {INSTALL_ROOT}. Reinstall politics"
        elif Path(origin) != expected:
            problem = f"{origin} shadows it. Rename that file, or start the application from another directory"
        elif expected.exists() and not (expected.parent / marker).is_dir():  # zipped or frozen apps have neither
            problem = f"another distribution has overwritten it in {INSTALL_ROOT}. Use an environment without that one"
        else:
            continue
        raise ImportError(f"politics needs its package {name!r}, but {problem}", name=name, path=origin)
