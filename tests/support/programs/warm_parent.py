"""Run a script whose Python subprocesses start warm: `python -m tests.support.programs.warm_parent SCRIPT ...`."""

import atexit
import runpy
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

from tests.hosts.prefork import ForkServer
from tests.support import warm


def main() -> None:
    """Replace `subprocess.Popen`, then run the script as `__main__`."""
    atexit.register(ForkServer().end)
    warm.subprocess = SimpleNamespace(**vars(subprocess))  # type: ignore[assignment, attr-defined]  # the real one
    subprocess.Popen = warm.Popen  # type: ignore[misc]
    del sys.argv[0]
    sys.path[0] = str(Path(sys.argv[0]).parent)
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
