"""Builds the install command shown when an optional dependency is missing."""

import os
import re
import shlex
import shutil
import sys


def install_command(extra: str) -> str:
    """Return the command that installs an extra's dependencies, such as `pip install 'redis>=6.4'`.

    It lists the dependencies rather than `politics[redis]`, because this project is installed from a checkout, wheel or
    repository, and the package index may have an unrelated project of the same name.
    """
    import importlib.metadata  # lazily, because it is slow to import

    try:
        needed = importlib.metadata.requires("politics") or []
    except importlib.metadata.PackageNotFoundError:  # running from a checkout that is not installed
        needed = []
    ours = [text.partition(";")[0].strip() for text in needed if re.search(rf"extra == .{extra}.$", text)]
    checkout = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    command = [*_installer(), *(ours or [f"{checkout}[{extra}]"])]
    if sys.platform == "win32":  # cmd.exe only understands double quotes, and treats a bare > as a redirect
        return " ".join(word if re.fullmatch(r"[\w.:\\/-]+", word) else f'"{word}"' for word in command)
    return shlex.join(command)


def _installer() -> list[str]:
    """Return the install command for this interpreter. Under cron, the `pip` on the PATH may belong to another one."""
    import importlib.util

    folder = os.path.dirname(sys.executable)
    if os.path.dirname(shutil.which("pip") or "") == folder:
        return ["pip", "install"]
    if importlib.util.find_spec("pip"):
        return [sys.executable, "-m", "pip", "install"]
    return ["uv", "pip", "install", "--python", sys.executable]  # uv creates environments without pip
