"""Runs a command in a dedicated process group that is killed at a deadline."""

import contextlib
import glob
import os
import signal
import threading
import time
from collections.abc import Mapping, Sequence

from election.clock import SystemClock
from politics.cli.child.spawn import spawn
from politics.runtime.processes import watchdog
from politics.runtime.processes.deadline_guard import DeadlineGuard

CLEANUP_SIGNALS = {"SIGTERM": 1.0, "SIGKILL": 0.1}
"""Signals for processes that the command leaves behind, and the seconds to wait after each."""
_BROADCAST_SIGNALS = {"SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGKILL", "SIGCONT"}
"""Signals that also go to process groups created by the command. Other signals go to its main group only."""


class RunningCommand:
    """A running command, including every descendant that stays in its session.

    On a terminal it behaves like a shell job. The command takes over the foreground, so it receives Ctrl-C. When Ctrl-Z
    stops the command, this process stops too, and resuming this process resumes the command. A command that reads the
    terminal before it has the foreground needs a SIGCONT, which discards a Ctrl-Z that comes just after the handover.

    The constructor starts the command. Use it on the main thread, and call `clean_up` afterwards.

    The watchdog learns the process group only after it exists. If this process gets SIGKILL or SIGSTOP during those few
    microseconds, the command is unsupervised.

    Args:
        command: The command and its arguments.
        environment: The command's environment variables.
        deadline: The initial deadline; see `set_deadline`.
        mark: The descriptor of the lease's crash mark. The command and the watchdog both inherit its lock, because the
            command may close it and the watchdog may be killed.

    Raises:
        TimeoutError: The deadline has already passed, so the command was not started.
        OSError: The command cannot be started.
    """

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], deadline: float, mark: int | None = None
    ) -> None:
        # 1. Block two signals. SIGTTOU would stop us when we take the terminal back from the command. SIGTSTP (Ctrl-Z)
        # could stop the watchdog before it leaves our process group, and we would wait for it forever.
        self._mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU, signal.SIGTSTP})
        """The signal mask from before that. The command starts with it, and `_close` restores it."""
        self._terminal = _open_terminal()
        added_variables = environment.items() - os.environ.items()
        self._marker_variables = {os.fsencode(f"{key}={value}") for key, value in added_variables}
        """Identify the command's processes after it has exited. See `_groups_with`."""
        self._was_sent_sigint = False
        self.died_of_ctrl_c = False
        """Whether the command had the terminal, and died of a SIGINT that did not come from us. `poll` sets it."""

        # 2. Start the watchdog.
        if mark is not None:
            os.set_inheritable(mark, True)
        self._guard = DeadlineGuard(mark)

        # 3. Start the command, arm the watchdog and hand over the terminal. Until then Ctrl-Z would stop us instead of
        # the command, so it is only noted in `stops`.
        stops: list[int] = []
        previous_handler = signal.getsignal(signal.SIGTSTP)
        if previous_handler is not signal.SIG_IGN:  # if our caller ignores it, the command must too
            signal.signal(signal.SIGTSTP, lambda signum, _: stops.append(signum))
        if signal.SIGTSTP not in self._mask:  # it stays blocked if our caller had blocked it
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTSTP})
        try:
            if SystemClock().now() >= deadline:  # this process or the host was paused
                raise TimeoutError("The deadline passed before the command could start")
            self.group = spawn(command, environment, self._mask)
            self._groups = {self.group}  # and those that the command creates; see `_find_groups`
            self._status: int | None = None  # set once `poll` has reaped the command's own process
            self._next_scan = 0.0  # when `poll` next calls `_find_groups`
        except OSError:  # includes the `TimeoutError` above
            self._close()
            raise
        else:
            self.set_deadline(deadline)
            self._hand_terminal(os.getpgrp(), self.group)
        finally:
            signal.signal(signal.SIGTSTP, previous_handler)

        # 4. Pass on a Ctrl-Z that came meanwhile.
        self._early_stop = bool(stops)
        """Whether Ctrl-Z came while the command was starting, and `_on_stop` has yet to act on it."""
        if stops:
            self.send(signal.SIGTSTP)

    def set_deadline(self, deadline: float) -> None:
        """Set the deadline (on `SystemClock`) at which the group is killed, even if this process has died by then."""
        if not self._guard.arm(self.group, deadline):
            self.send(signal.SIGKILL)

    def send(self, signum: int) -> bool:
        """Send a signal to the command. Return False if none of its processes remain."""
        if signum == signal.SIGINT:
            self._was_sent_sigint = True
        to_all = signal.Signals(signum).name in _BROADCAST_SIGNALS
        self._find_groups(all_users=to_all)
        reached = [_signal(group, signum) for group in self._groups if to_all or group == self.group]
        return any(reached)

    def send_to_main(self, signum: int) -> None:
        """Send a signal to the command's own process, and not to its descendants."""
        if signum == signal.SIGINT:
            self._was_sent_sigint = True
        if self._status is None:  # afterwards its pid may be reused
            with contextlib.suppress(OSError):
                os.kill(self.group, signum)

    def _find_groups(self, all_users: bool = False) -> None:
        """Refresh the command's process groups, dropping those that have exited because their IDs may be reused."""
        if self._status is None:
            found = watchdog.groups_under(self.group, all_users)
        else:  # the command has exited, so its descendants can no longer be found through it
            found = _groups_with(self._marker_variables)
        self._groups = {group for group in self._groups | found if _signal(group, 0)}  # 0 sends nothing

    def poll(self) -> int | None:
        """Return the exit status as a shell does (128 + n after signal n), or None while the command runs."""
        if self._status is not None:
            return self._status
        if time.monotonic() >= self._next_scan:  # scanning a process with 500 threads takes 10 ms
            self._find_groups()
            self._next_scan = time.monotonic() + 2.0
        pid, status = os.waitpid(self.group, os.WNOHANG | os.WUNTRACED)
        if not pid:
            return None
        if os.WIFSTOPPED(status):
            self._on_stop(os.WSTOPSIG(status))
            return None
        code = os.waitstatus_to_exitcode(status)  # -n after signal n
        had_terminal = self._foreground_group() == self.group
        self.died_of_ctrl_c = code == -signal.SIGINT and had_terminal and not self._was_sent_sigint
        self._status = 128 - code if code < 0 else code
        return self._status

    def has_leftovers(self) -> bool:
        """Return whether the command has left any process running. Zombies do not count."""
        self._find_groups()
        if not self._groups:
            return False
        if not os.path.exists("/proc/self/stat"):
            return True  # e.g. macOS, where zombies cannot be signalled and are already excluded
        return watchdog.any_running(self._groups)

    def clean_up(self) -> None:
        """Take the terminal back and kill any process that the command left running."""
        self._hand_terminal(self.group, os.getpgrp())
        for name, seconds in CLEANUP_SIGNALS.items():
            self.send(signal.Signals[name])
            end = time.monotonic() + seconds
            while self.has_leftovers() and time.monotonic() < end:
                threading.Event().wait(0.01)
        self._close()

    def _on_stop(self, signum: int) -> None:
        """Stop this process too, which returns the terminal to the shell, and resume the command when resumed."""
        if self._terminal is None:
            return
        # A command that used the terminal just before we handed it over was stopped for that, and only needs SIGCONT.
        # But if Ctrl-Z also came while it was starting, SIGCONT alone would discard that Ctrl-Z.
        only_needs_resuming = (
            not self._early_stop
            and signum in (signal.SIGTTIN, signal.SIGTTOU)
            and self._foreground_group() in (self.group, os.getpgrp())
        )
        self._early_stop = False
        if not only_needs_resuming:
            self._stop_until_resumed()
        self._hand_terminal(os.getpgrp(), self.group)
        self.send(signal.SIGCONT)

    def _stop_until_resumed(self) -> None:
        """Stop our process group until the shell resumes it. Do nothing if there is no shell to do that."""
        is_in_session_leaders_group = os.getsid(0) == os.getpgrp()
        if is_in_session_leaders_group:  # a shell with job control would have given us another group
            return
        has_hung_up = self._foreground_group() == 0
        if has_hung_up:
            return
        self._hand_terminal(self.group, os.getpgrp())
        os.killpg(0, signal.SIGSTOP)

    def _foreground_group(self) -> int:
        """Return the terminal's foreground process group, or 0 after a hangup."""
        try:
            return os.tcgetpgrp(self._terminal) if self._terminal is not None else 0
        except OSError:
            return 0

    def _hand_terminal(self, from_group: int, to_group: int) -> None:
        """Give the terminal to the process group `to_group` if `from_group` has it."""
        if self._terminal is not None and self._foreground_group() == from_group:
            with contextlib.suppress(OSError):
                os.tcsetpgrp(self._terminal, to_group)

    def _close(self) -> None:
        """Stop the watchdog and restore the signal mask."""
        self._guard.close()
        if self._terminal is not None:
            os.close(self._terminal)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)


def _groups_with(variables: set[bytes]) -> set[int]:
    """Return the process groups in our session that have a process with these environment variables.

    The environment is the only remaining link between an orphaned process and its command.
    """
    if not variables:
        return set()
    found = set()
    for path in glob.iglob("/proc/[0-9]*/environ"):
        with contextlib.suppress(OSError):
            pid = int(path.split("/")[2])
            if os.getsid(pid) == os.getsid(0) and variables <= _environment_of(pid):
                found.add(os.getpgid(pid))
    return found


def _environment_of(pid: int) -> set[bytes]:
    """Return a process's environment. It reads as empty during `exec`, so an empty one is read again, for 50 ms."""
    for _ in range(10):
        with open(f"/proc/{pid}/environ", "rb") as environ:
            if content := environ.read():
                return set(content.split(b"\0"))
        os.readlink(f"/proc/{pid}/exe")  # raises for zombies and kernel threads, whose environment stays empty
        threading.Event().wait(0.005)
    return set()


def _signal(group: int, signum: int) -> bool:
    """Send a signal to a process group. Return False if that fails."""
    try:
        os.killpg(group, signum)
    except OSError:
        return False
    return True


def _open_terminal() -> int | None:
    """Open our controlling terminal, if there is one."""
    try:
        return os.open("/dev/tty", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return None
