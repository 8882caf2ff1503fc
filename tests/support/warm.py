"""A warm interpreter: a test that starts a Python program gets it in 10 ms, not in the 300 ms that its imports take.

Beside the tests one more process waits, in one thread, which has imported what our programs import. For each program it
forks a child: a process like any other, with its own id, signals, standard streams, folder, environment, arguments and
ordinary end. This is honest, since the fork of an interpreter that has imported a library, and has done nothing with
it, behaves as one that has just imported it.

`Popen` and `run` are those of `subprocess` but for that, and they start as `subprocess` does what is no Python program
or needs other settings of the interpreter. A test of a start, an import or an installation uses `subprocess`.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import inspect
import io
import os
import pickle
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from types import ModuleType
from typing import Any, AnyStr, NamedTuple

BIN = Path(sys.executable).parent
IMPORTED = """
    politics.cli politics.cli.doctor politics.cli.lock politics.cli.run politics.cli.status
    politics.peers politics.jobs politics.leading
    discovery.registry discovery.rings election.stores election.testing
    apscheduler.schedulers.asyncio apscheduler.schedulers.background apscheduler.schedulers.blocking
    celery.bin.celery celery.apps.beat celery.apps.worker kombu.transport.redis psycopg zeroconf
    asyncio concurrent.futures email.parser encodings.idna logging.handlers sqlite3
"""
"""What a program finds imported."""
SETTINGS = ("PYTHON", "LANG", "LC_", "IMITATED_SYSTEM")
"""How the variables begin that an interpreter reads when it starts."""

_imported: set[str] = set()


class Program(NamedTuple):
    """A Python program as the command line, or `Popen`, describes it."""

    words: list[str]
    unbuffered: bool
    environment: dict[str, str]
    folder: str
    session: bool
    prepare: Any


class Popen(subprocess.Popen[AnyStr]):
    """A process. If it runs a Python program, the warm interpreter is its parent and tells us how it ended."""

    _news: "Connection | None" = None
    _reading = threading.Lock()

    def _execute_child(self, *given: Any) -> None:
        start = subprocess.Popen._execute_child  # type: ignore[attr-defined]
        asked = inspect.signature(start).bind(self, *given).arguments
        program = _program(asked)
        if not program:
            start(self, *given)
            return
        pipes = [asked[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")]
        streams = [own if pipe == -1 else pipe for own, pipe in enumerate((pipes[0], pipes[3], pipes[5]))]
        self._news, told = Pipe(duplex=False)
        with told:
            socket.send_fds(interpreter(), [pickle.dumps(program)], [*streams, told.fileno()])
        self._close_pipe_fds(*pipes)  # type: ignore[attr-defined]
        self.pid = self._news.recv()
        self._child_created = True

    def _internal_poll(self, *given: Any, **options: Any) -> int | None:
        if not self._news:
            return super()._internal_poll(*given, **options)  # type: ignore[misc, no-any-return]
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._wait(0)
        return self.returncode

    def _wait(self, timeout: float | None) -> int:
        if not self._news:
            return super()._wait(timeout)  # type: ignore[misc, no-any-return]
        if self.returncode is None and not self._news.poll(timeout):
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        with self._reading:  # another thread may have read it
            if self.returncode is None:
                self.returncode = self._news.recv()
        return self.returncode


def run(
    command: Any, *, timeout: float | None = None, check: bool = False, **options: Any
) -> "subprocess.CompletedProcess[Any]":
    """Do what `subprocess.run` does, which has no way to say what starts the process."""
    if options.pop("capture_output", False):
        options |= {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with Popen(command, **options) as process:
        try:
            output, errors = process.communicate(timeout=timeout)
        except BaseException:
            process.kill()
            raise
    done = subprocess.CompletedProcess(process.args, process.returncode, output, errors)
    if check:
        done.check_returncode()
    return done


def _program(asked: dict[str, Any]) -> Program | None:
    """Return the Python program that is asked for, or none if a warm interpreter cannot run it."""
    command = [asked["args"]] if isinstance(asked["args"], str) else [os.fsdecode(word) for word in asked["args"]]
    environment = dict(os.environ if asked["env"] is None else asked["env"])
    unbuffered = bool(environment.get("PYTHONUNBUFFERED"))
    if command[0] == sys.executable:
        command = command[1:]
        if command and command[0].startswith("-u"):
            unbuffered, command[0] = True, command[0].replace("u", "", 1)
            command = command[command[0] == "-" :]
        if not command or (command[0].startswith("-") and command[0] not in ("-c", "-m")):
            return None
    elif Path(command[0]).parent != BIN or not _is_script(command[0]):
        return None
    if asked["pass_fds"] or _settings(environment) != _settings(os.environ):
        return None
    folder = os.path.abspath(os.fsdecode(asked["cwd"] or "."))
    return Program(command, unbuffered, environment, folder, asked["start_new_session"], asked["preexec_fn"])


@functools.cache
def _is_script(path: str) -> bool:
    """Return whether our interpreter runs that file."""
    with open(path, "rb") as file:
        return file.readline().startswith(b"#!" + os.fsencode(BIN / "python"))


def _settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return what an interpreter reads of this when it starts, but for what we do in its place."""
    done = ("PYTHONPATH", "PYTHONUNBUFFERED")
    return {name: value for name, value in environment.items() if name.startswith(SETTINGS) and name not in done}


def _paths(environment: Mapping[str, str]) -> list[str]:
    """Return where else modules are looked for."""
    return [os.path.abspath(path) for path in environment.get("PYTHONPATH", "").split(os.pathsep) if path]


@functools.cache
def interpreter() -> socket.socket:
    """Start the warm interpreter unless it runs, and return the line to it, which forks of this process use, too."""
    line, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with its:
        main = "import sys; from tests.support import warm; warm.execute(warm.serve(int(sys.argv[1])))"
        command = [sys.executable, "-c", main, str(its.fileno())]
        process = subprocess.Popen(command, cwd=Path(__file__).parents[2], pass_fds=[its.fileno()])
    ours = os.getpid()

    def end() -> None:
        if os.getpid() == ours:
            with line:
                line.send(b"")
            process.wait()

    atexit.register(end)
    return line


def serve(number: int) -> Program:
    """Import all, and fork a child for each program that is asked for through this descriptor. Return in the child."""
    line = socket.socket(fileno=number)
    atexit.register(_forget)
    before = set(sys.modules)
    for name in IMPORTED.split():
        importlib.import_module(name)
    with contextlib.suppress(ImportError):  # what a newer typer imports when it reads the first option: Pydantic
        importlib.import_module("typer._adapters")
    for name in [name for name in sys.modules if name.startswith("politics.cli")]:
        del sys.modules[name]  # they look at the terminal when they are imported; what they import does not
    _imported.update(name for name in sys.modules if name not in before)
    kept: list[Any] = [sys.modules[name] for name in _imported]
    kept.append(kept)
    gc.collect()
    gc.freeze()  # so that nobody sees that `kept` is garbage
    bell, clapper = os.pipe()
    os.set_blocking(clapper, False)
    signal.set_wakeup_fd(clapper, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    children: dict[int, Connection] = {}
    while True:
        ready, _, _ = select.select([line, bell], [], [])
        if bell in ready:
            os.read(bell, 4096)
            for child in list(children):
                ended, status = os.waitpid(child, os.WNOHANG)
                if ended:
                    with children.pop(child) as told, contextlib.suppress(BrokenPipeError):
                        told.send(os.waitstatus_to_exitcode(status))
        if line in ready:
            request, streams, _, _ = socket.recv_fds(line, 1 << 20, 4)
            if not request:
                sys.exit()
            told = Connection(streams.pop(), readable=False)
            if child := os.fork():
                children[child] = told
                with contextlib.suppress(BrokenPipeError):  # who asked was interrupted meanwhile; others go on asking
                    told.send(child)
                for stream in streams:
                    os.close(stream)
                continue
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.default_int_handler)
            for number, stream in enumerate(streams):
                os.dup2(stream, number)
            for ours in (bell, clapper, *streams):
                os.close(ours)
            for theirs in (line, told, *children.values()):
                theirs.close()
            return pickle.loads(request)


def _forget() -> None:
    """Spare an ordinary end the clearing of what was imported here."""
    for name in _imported:
        sys.modules.pop(name, None)


def become(program: Program) -> None:
    """Be as an interpreter is that begins with that program."""
    if program.session:
        os.setsid()
    if program.prepare:
        program.prepare()
    os.chdir(program.folder)
    sys.path[1 : 1 + len(_paths(os.environ))] = _paths(program.environment)
    os.environ.clear()
    os.environ.update(program.environment)
    time.tzset()
    sys.stdin = sys.__stdin__ = io.TextIOWrapper(
        io.BufferedReader(io.FileIO(0, closefd=False)), sys.stdin.encoding, sys.stdin.errors
    )
    sys.stdout = sys.__stdout__ = _output(sys.stdout, program.unbuffered)
    sys.stderr = sys.__stderr__ = _output(sys.stderr, program.unbuffered)
    sys.argv = program.words
    sys.modules["__main__"] = ModuleType("__main__")


def _output(old: Any, unbuffered: bool) -> io.TextIOWrapper:
    """Return a standard stream as a new interpreter makes it; but if it is unbuffered, it still writes whole lines.

    Otherwise `print` writes the end of a line by itself, and what another thread prints may come before that.
    """
    raw = io.FileIO(old.fileno(), "w", closefd=False)
    buffer: Any = raw if unbuffered else io.BufferedWriter(raw)
    lines = unbuffered or raw.isatty() or raw.fileno() == 2
    return io.TextIOWrapper(buffer, old.encoding, old.errors, line_buffering=lines)


def execute(program: Program) -> None:
    """Run it, and end as `python` does."""
    try:
        _run(program)
    except SystemExit as end:
        if isinstance(end.code, int | None):
            _end(end.code or 0)
        raise
    _end(0)


def _end(status: int) -> None:
    """End the process, unless an ordinary end has something to wait for, or to complain of.

    After all that anybody can see of it, an ordinary end clears the memory. That takes five times as long as to begin.
    """
    if any(thread is not threading.main_thread() and not thread.daemon for thread in threading.enumerate()):
        return
    atexit.unregister(_forget)
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    with contextlib.suppress(Exception):
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def _run(program: Program) -> None:
    """Run it as `__main__`, as `python` does."""
    become(program)
    words = program.words
    scope = sys.modules["__main__"].__dict__
    match words:
        case ["-c", code, *_]:
            del words[1]
            sys.path[0] = ""
            exec(compile(code, "<string>", "exec"), scope)
        case ["-m", name, *_]:
            del words[0]
            sys.path[0] = os.getcwd()
            runpy._run_module_as_main(name)  # type: ignore[attr-defined]
        case [path, *_]:
            sys.path[0] = str(Path(path).resolve().parent)
            scope["__file__"] = path
            exec(compile(Path(path).read_bytes(), path, "exec"), scope)
