"""How to install the libraries of an extra, for the messages that say that one is missing."""

import os
import re
import shlex
import shutil
import sys


def install_command(extra: str) -> str:
    """Return the command that installs the libraries of an extra: `pip install 'redis>=6.4'`.

    It names the libraries instead of `politics[redis]`. The package index may have another project of that name, and
    people install this one from a checkout, a wheel or a repository. The libraries are those of pyproject.toml.
    """
    import importlib.metadata  # here, because it is slow to import

    try:
        needed = importlib.metadata.requires("politics") or []
    except importlib.metadata.PackageNotFoundError:  # a checkout that is used as it is, from any folder
        needed = []
    ours = [text.partition(";")[0].strip() for text in needed if re.search(rf"extra == .{extra}.$", text)]
    checkout = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    command = [*_installer(), *(ours or [f"{checkout}[{extra}]"])]
    if sys.platform == "win32":  # cmd.exe knows no other quotes, and would take > for itself
        return " ".join(word if re.fullmatch(r"[\w.:\\/-]+", word) else f'"{word}"' for word in command)
    return shlex.join(command)


def _installer() -> list[str]:
    """Return the words that install something for this very Python.

    That may be in a virtual environment that is not activated, as under cron. Then `pip` is the one of another Python.
    """
    import importlib.util

    folder = os.path.dirname(sys.executable)
    if os.path.dirname(shutil.which("pip") or "") == folder:
        return ["pip", "install"]
    if importlib.util.find_spec("pip"):
        return [sys.executable, "-m", "pip", "install"]
    return ["uv", "pip", "install", "--python", sys.executable]  # which makes environments without pip
