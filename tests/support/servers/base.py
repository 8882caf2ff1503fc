"""The base class of test servers: one process that listens on a local port."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Self

from tests.support.processes import suspend
from tests.support.waiting import DEADLINE, until

RAM_DISK = "/dev/shm"
MIN_FREE_BYTES = 1 << 30


def ram_disk() -> str | None:
    """Return a RAM disk with enough free space, if there is one. It makes fsync fast."""
    return RAM_DISK if os.access(RAM_DISK, os.W_OK) and shutil.disk_usage(RAM_DISK).free > MIN_FREE_BYTES else None


def find_program(name: str, package: str, *directories: str | Path) -> str:
    """Find an executable in `directories` or on PATH. If it is missing, fail and name its Debian package."""
    found = shutil.which(name, path=os.pathsep.join([*map(str, directories), os.environ["PATH"]]))
    assert found, f"The tests need {name}. Install it with your package manager (apt-get install {package})"
    return found


def data_directory(name: str, owner: dict[str, Any] | None = None) -> Path:
    """Create a temporary directory, on a RAM disk if possible. `owner` holds `Popen`'s `user` and `group`."""
    directory = Path(tempfile.mkdtemp(prefix=f"politics-{name}-", dir=ram_disk()))
    if owner:
        shutil.chown(directory, owner["user"], owner["group"])
    return directory


class ServerProcess:
    """A server that can be killed, frozen and restarted on the same port. Subclasses implement `answers`.

    Args:
        port: the port that the server listens on.
        command: the command that runs it in the foreground.
        temporary: a directory to delete when the `with` block ends.
        popen_options: passed to `subprocess.Popen`.
    """

    host = "127.0.0.1"

    def __init__(self, port: int, command: list[str], temporary: Path | None = None, **popen_options: Any) -> None:
        self.port, self._command, self._temporary, self._popen_options = port, command, temporary, popen_options
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def answers(self) -> bool:
        """Return whether the server is ready for requests."""
        raise NotImplementedError

    @property
    def runs(self) -> bool:
        """Whether the server has been started and not stopped."""
        return self._process is not None

    def start(self) -> Self:
        """Start the server, and wait until it is ready."""
        self.launch()
        until(self._is_up, f"a response from {' '.join(self._command)}", seconds=100)
        return self

    def launch(self) -> None:
        """Start the server without waiting."""
        assert self._process is None, "the server is already running"
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self._process = subprocess.Popen(self._command, **quiet, **self._popen_options)

    def _is_up(self) -> bool:
        assert self._process is None or self._process.poll() is None, f"exited at start-up: {' '.join(self._command)}"
        return self.answers()

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Send the signal if the server is running, and wait for it to exit."""
        if self._process is not None:
            self._process.send_signal(signal.SIGCONT)
            self._process.send_signal(how)
            self._process.wait(DEADLINE)
            self._process = None

    def restart(self) -> None:
        """Kill the server, and start it again with its persisted data."""
        self.stop()
        self.start()

    def freeze(self) -> None:
        """Make the server unresponsive without closing its connections."""
        assert self._process is not None
        suspend(self._process)

    def thaw(self) -> None:
        """Resume after `freeze`."""
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        self.stop()
        if self._temporary:
            shutil.rmtree(self._temporary, ignore_errors=True)
