"""Starts a command as a shell would, and explains why one cannot be started."""

import errno
import os
import re
import shutil
import signal
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

_EMPTY_NAME_HINT = "its name is empty. Check for an unset shell variable"
_SHELL_BUILTINS = {"cd", "export", "source", ".", "ulimit", "umask", "set", "exec", "if", "for", "while", "(", "{"}


def check_executable(program: str) -> None:
    """Raise FileNotFoundError if `program` is missing, or PermissionError if it is not executable."""
    if not program:
        raise FileNotFoundError(errno.ENOENT, _EMPTY_NAME_HINT)
    if shutil.which(program) is None:
        paths = [program] if "/" in program else [os.path.join(place, program) for place in os.get_exec_path()]
        code = errno.EACCES if any(map(os.path.exists, paths)) else errno.ENOENT
        raise OSError(code, os.strerror(code))


def spawn(command: Sequence[str], environment: Mapping[str, str], mask: Iterable[int]) -> int:
    """Start a command in a new process group and return its pid. Raises OSError on failure.

    As with flock(1), a script without a shebang runs under `sh`, and the command gets our caller's locale and sockets.
    """
    environment = _with_callers_locale(environment)
    if environment.get("LISTEN_PID") == str(os.getpid()):
        # systemd's sockets are for the process that this names. Only a wrapper can know the command's pid in advance.
        check_executable(command[0])
        command = ["/bin/sh", "-c", 'unset LISTEN_PIDFDID; LISTEN_PID=$$; exec "$@"', "sh", *command]

    def start(program: str, argv: list[str]) -> int:
        # Python ignores these two signals, which other programs do not expect.
        defaults = [signal.SIGPIPE, signal.SIGXFSZ]
        return os.posix_spawnp(program, argv, environment, setpgroup=0, setsigmask=mask, setsigdef=defaults)

    if not command[0]:
        raise FileNotFoundError(errno.ENOENT, _EMPTY_NAME_HINT)
    try:
        return start(command[0], list(command))
    except OSError as exc:
        path = shutil.which(command[0])
        if path is None or exc.errno not in (errno.ENOENT, errno.ENOEXEC):
            raise
        with open(path, "rb") as file:
            header = file.read(256)
        if exc.errno == errno.ENOENT and header.startswith(b"#!"):
            shebang = header.removeprefix(b"#!").partition(b"\n")[0].strip(b" ")
            missing = os.fsdecode(shebang.partition(b" ")[0])
            raise FileNotFoundError(exc.errno, f"the interpreter {missing!r} in its first line was not found") from exc
        if exc.errno == errno.ENOENT or b"\0" in header:  # a binary for another platform
            raise
        return start("/bin/sh", ["sh", path, *command[1:]])


def _with_callers_locale(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Undo Python's change of `$LC_CTYPE`, which it sets to UTF-8 if it starts in the C locale, as under cron."""
    try:
        started_with = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
    except OSError:  # only Linux keeps the original
        return environment
    restored = {name: value for name, value in environment.items() if name != "LC_CTYPE"}
    for variable in started_with:
        name, _, value = variable.partition("=")
        if name == "LC_CTYPE":
            restored[name] = value
    return restored


def explain_start_error(program: str, exc: OSError) -> str:
    """Explain why the command named `program` could not be started.

    The usual causes are shell syntax, and cron's `PATH` being shorter than a login shell's.
    """
    if program in _SHELL_BUILTINS or re.search(r"^\w+=|\s", program):
        return f"{exc.strerror}. To run it in a shell, use: -- bash -o pipefail -c 'COMMAND'"
    if isinstance(exc, FileNotFoundError) and program and "/" not in program:
        return f"not found in $PATH: {':'.join(os.get_exec_path())}"
    return str(exc.strerror)
