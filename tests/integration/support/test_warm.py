"""The fork server is indistinguishable from a new interpreter."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support import warm
from tests.support.waiting import DEADLINE

PROGRAM = """
import atexit, os, signal, sys, threading
atexit.register(print, "at the end")
threading.Thread(target=lambda: (threading.main_thread().join(), print("from a thread"))).start()
print(__name__, sys.argv, sys.path, os.getcwd(), sorted(os.environ.items()), sys.modules["__main__"].PROGRAM)
print(os.getsid(0) == os.getpid(), len(os.listdir("/proc/self/fd")), sys.stdin.read())
print([signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD, signal.SIGPIPE)])
print(sys.stdout.encoding, sys.stdout.line_buffering, sys.stderr.errors, file=sys.stderr)
"""


@pytest.mark.parametrize(
    "end", ["", "sys.exit(3)", "sys.exit('text')", "1 / 0", "os._exit(4)", "os.kill(os.getpid(), 15)", "os.abort()"]
)
@pytest.mark.parametrize("how", ["code", "module", "script"])
def test_warm_program_has_the_same_environment_output_and_exit_status(how: str, end: str, tmp_path: Path) -> None:
    code = f"PROGRAM = 1{PROGRAM}{end}"
    (tmp_path / "program.py").write_text(code)
    words = {"code": ["-c", code], "module": ["-m", "program"], "script": ["program.py"]}[how]
    options: dict[str, Any] = {"cwd": tmp_path, "env": {"PYTHONPATH": "/some:/where", "A": "b"}, "text": True}
    ended = []
    for popen in (subprocess.Popen, warm.Popen):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with popen([sys.executable, *words, "word"], start_new_session=True, **pipes, **options) as process:
            output, errors = process.communicate("input", DEADLINE)
            ended.append((process.returncode, output, errors.splitlines()[:1], errors.splitlines()[-1:]))
    assert ended[0] == ended[1]
