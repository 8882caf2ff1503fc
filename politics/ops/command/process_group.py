"""A command in a process group of its own, which is killed at a given moment if it has not ended before."""

import contextlib
import errno
import glob
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Mapping, Sequence

from election.clock import CLOCK_NAME, SystemClock
from politics.ops.command import watchdog

_WATCHDOG = "import sys; sys.path.append(sys.argv.pop(1)); import watchdog; watchdog.main()"
"""The program of the watchdog's Python. It also finds the module if politics is imported from a zip file."""
_OF_A_SHELL = {"cd", "export", "source", ".", "ulimit", "umask", "set", "exec", "if", "for", "while", "(", "{"}
CLEARING = {"SIGTERM": 1.0, "SIGKILL": 0.1}
"""The signals for what an ended command has left running, and how many seconds to wait after each."""
_FOR_ALL = {"SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGKILL", "SIGCONT"}
"""The signals that also go to process groups which the command has made. Others may be meant for it alone."""


class RunningCommand:
    """A running command and everything that it starts, as long as that stays in its session.

    On a terminal it behaves like a job of a shell. If this process was in the foreground, the command is now, so that
    it gets Ctrl-C. When Ctrl-Z stops the command, this process stops too. When the shell continues this process, that
    continues the command.

    Constructing it starts the command. Use it on the main thread, and call `clear` at the end.

    The watchdog cannot be told of the group before it exists. That leaves a gap of some microseconds after the command
    has started: if SIGKILL or SIGSTOP hits this process there, nobody watches the command.

    Args:
        command: the command and its arguments.
        environment: the variables of the command.
        until: when it is killed, as for the method `until`.

    Raises:
        TimeoutError: `until` has passed, and the command was not started.
        OSError: the command cannot be started.
    """

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], until: float) -> None:
        # SIGTTOU is blocked, since it would stop us when we take the terminal back from the command. SIGTSTP is
        # blocked, since a Ctrl-Z could stop the watchdog before it has left our group, and we would wait for it for
        # ever.
        self._mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU, signal.SIGTSTP})
        self._terminal = _open_terminal()
        self._added = {os.fsencode(f"{key}={value}") for key, value in environment.items() - os.environ.items()}
        folder = os.path.dirname(watchdog.__file__)
        words = [sys.executable, "-I", "-S", "-c", _WATCHDOG, folder, str(os.getpid()), CLOCK_NAME]
        pipe, nothing = subprocess.PIPE, subprocess.DEVNULL
        try:
            self._watchdog = subprocess.Popen(words, stdin=pipe, stdout=nothing, stderr=nothing, start_new_session=True)
        except OSError as exc:  # it may have been replaced while this process waited
            text = f"{sys.executable}, which has to watch it, cannot be started: {exc.strerror}"
            raise PermissionError(exc.errno, text) from exc
        assert self._watchdog.stdin is not None
        self._pipe = self._watchdog.stdin.fileno()
        os.set_blocking(self._pipe, False)
        # The command is not in the foreground yet, so a Ctrl-Z would stop us. It is held up until the watchdog knows of
        # the command.
        stops: list[int] = []
        stopping = signal.signal(signal.SIGTSTP, lambda number, _: stops.append(number))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTSTP} - self._mask)
        try:
            if SystemClock().now() >= until:  # this process was stopped, or the machine
                raise TimeoutError("too late to start a command")
            self.group = _start(command, environment, self._mask)
            self._groups, self._ended, self._next_look = {self.group}, False, 0.0
        except OSError:
            self._end()
            raise
        else:
            self.until(until)
            self._hand_terminal(os.getpgrp(), self.group)
        finally:
            signal.signal(signal.SIGTSTP, stopping)
        self._early_stop = bool(stops)
        if stops:
            self.send(signal.SIGTSTP)

    def until(self, moment: float) -> None:
        """Have the group killed at `moment`, in seconds on the system's clock, even if this process is gone by then."""
        try:
            os.write(self._pipe, watchdog.MESSAGE.pack(self.group, moment))
        except OSError:  # the watchdog is gone
            self.send(signal.SIGKILL)

    def send(self, number: int) -> bool:
        """Send a signal to the whole command. Return False if nothing is left of it."""
        to_all = signal.Signals(number).name in _FOR_ALL
        self._find_groups(all_users=to_all)
        reached = [_signal(group, number) for group in self._groups if to_all or group == self.group]
        return any(reached)

    def _find_groups(self, all_users: bool = False) -> None:
        """Find the process groups of the command, and forget those that have ended, whose numbers others may get."""
        found = _groups_with(self._added) if self._ended else watchdog.groups_under(self.group, all_users)
        self._groups = {group for group in self._groups | found if _signal(group, 0)}

    def poll(self) -> int | None:
        """Return the exit status as a shell does (128 + n after signal n), or None while the command runs."""
        if time.monotonic() >= self._next_look:  # a program with 500 threads takes 10 ms to look at
            self._find_groups()
            self._next_look = time.monotonic() + 2.0
        pid, status = os.waitpid(self.group, os.WNOHANG | os.WUNTRACED)
        if pid and os.WIFSTOPPED(status):
            self._stopped(os.WSTOPSIG(status))
        elif pid:
            self._ended = True
            code = os.waitstatus_to_exitcode(status)
            return 128 - code if code < 0 else code
        return None

    def has_left_something(self) -> bool:
        """Return whether anything of the ended command still runs.

        In many containers nobody reaps processes without a parent. They stay in their group as zombies, and do not
        count.
        """
        self._find_groups()
        if not self._groups:
            return False
        if not os.path.exists("/proc/self/stat"):
            return True  # as on macOS, where no signal can be sent to zombies
        for path in glob.iglob("/proc/[0-9]*/stat"):
            with contextlib.suppress(OSError), open(path, "rb") as stat:
                state, _, group = stat.read().rpartition(b")")[2].split()[:3]
                if int(group) in self._groups and state not in b"ZX":
                    return True
        return False

    def clear(self) -> None:
        """Take the terminal back, and end what the ended command left running in its group."""
        self._hand_terminal(self.group, os.getpgrp())
        for name, seconds in CLEARING.items():
            self.send(signal.Signals[name])
            end = time.monotonic() + seconds
            while self.has_left_something() and time.monotonic() < end:
                threading.Event().wait(0.01)
        self._end()

    def _stopped(self, number: int) -> None:
        """Stop this process too, so that the shell gets the terminal, until the shell continues us."""
        if self._terminal is None:
            return
        # The command may have used the terminal a moment before we handed it over. Then it only has to be continued.
        early = (
            not self._early_stop
            and number in (signal.SIGTTIN, signal.SIGTTOU)
            and self._owner() in (self.group, os.getpgrp())
        )
        self._early_stop = False
        # If there is no shell, or the terminal was hung up, we must not stop: nobody would continue us.
        if not early and os.getsid(0) != os.getpid() and self._owner():
            self._hand_terminal(self.group, os.getpgrp())
            os.killpg(os.getpgrp(), signal.SIGSTOP)
        self._hand_terminal(os.getpgrp(), self.group)
        self.send(signal.SIGCONT)

    def _owner(self) -> int:
        """Return the group in the foreground of the terminal; 0 if it was hung up."""
        try:
            return os.tcgetpgrp(self._terminal) if self._terminal is not None else 0
        except OSError:
            return 0

    def _hand_terminal(self, owner: int, heir: int) -> None:
        """Give the terminal to the group `heir` if the group `owner` has it."""
        if self._terminal is not None and self._owner() == owner:
            with contextlib.suppress(OSError):
                os.tcsetpgrp(self._terminal, heir)

    def _end(self) -> None:
        """End the watchdog, and leave this process as it was before."""
        with contextlib.suppress(OSError):
            os.write(self._pipe, watchdog.MESSAGE.pack(0, 0.0))
        assert self._watchdog.stdin is not None
        self._watchdog.stdin.close()
        self._watchdog.wait()
        if self._terminal is not None:
            os.close(self._terminal)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)


def _groups_with(variables: set[bytes]) -> set[int]:
    """Return the process groups of our session in which a process was started with these variables.

    Nothing else says to which command a process belonged whose parent has ended.
    """
    found = set()
    for path in glob.iglob("/proc/[0-9]*/environ") if variables else ():
        with contextlib.suppress(OSError):
            pid = int(path.split("/")[2])
            if os.getsid(pid) == os.getsid(0):
                with open(path, "rb") as environ:
                    if variables <= set(environ.read().split(b"\0")):
                        found.add(os.getpgid(pid))
    return found


def _signal(group: int, number: int) -> bool:
    """Send a signal to a process group. Return False if there is none."""
    try:
        os.killpg(group, number)
    except OSError:
        return False
    return True


def _start(command: Sequence[str], environment: Mapping[str, str], mask: Iterable[int]) -> int:
    """Start a command in a group of its own, and return its pid.

    As with flock(1) and in a shell, `sh` runs a script whose first line does not say what runs it.

    Raises:
        OSError: it cannot be started.
    """

    def spawn(program: str, words: list[str]) -> int:
        # Python ignores these two signals, and programs do not expect that.
        defaults = [signal.SIGPIPE, signal.SIGXFSZ]
        return os.posix_spawnp(program, words, environment, setpgroup=0, setsigmask=mask, setsigdef=defaults)

    if not command[0]:
        raise FileNotFoundError(errno.ENOENT, "its name is empty, perhaps that of a variable that is not set")
    try:
        return spawn(command[0], list(command))
    except OSError as exc:
        path = shutil.which(command[0])
        if path is None or exc.errno not in (errno.ENOENT, errno.ENOEXEC):
            raise
        with open(path, "rb") as file:
            begin = file.read(256)
        if exc.errno == errno.ENOENT and begin.startswith(b"#!"):
            missing = os.fsdecode(begin[2:].partition(b"\n")[0].strip(b" ").partition(b" ")[0])
            raise FileNotFoundError(exc.errno, f"there is no {missing!r}, which its first line names") from exc
        if exc.errno == errno.ENOENT or b"\0" in begin:  # a program for another machine
            raise
        return spawn("/bin/sh", ["sh", path, *command[1:]])


def why_it_cannot_run(word: str, exc: OSError) -> str:
    """Return what to tell people whose command, which begins with `word`, cannot be started.

    Many write what only a shell understands, or forget that cron does not know the `PATH` of their own shell.
    """
    if word in _OF_A_SHELL or re.search(r"^\w+=|\s", word):
        return f"{exc.strerror}. If a shell is to run it, write: -- sh -c 'COMMAND'"
    if isinstance(exc, FileNotFoundError) and word and "/" not in word:
        return f"it is in none of these folders, which $PATH names: {':'.join(os.get_exec_path())}"
    return str(exc.strerror)


def _open_terminal() -> int | None:
    """Open our controlling terminal, if there is one."""
    try:
        return os.open("/dev/tty", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return None
