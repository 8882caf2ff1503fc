"""Run the CLI in-process, for tests that do not involve processes, signals or terminals."""

import contextlib
import io
import os
import re
import sys
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from politics.cli import main


class Result(NamedTuple):
    """A command's exit status and output."""

    status: int
    out: str
    err: str

    @property
    def said(self) -> str:
        """stdout and stderr as one line, without box-drawing characters."""
        return " ".join(re.sub("[│╭╮╰╯─]", " ", self.out + self.err).split())


def politics(*words: object, cwd: Path | None = None, **environment: str) -> Result:
    """Run `politics WORDS...` in `cwd` with extra environment variables, then restore the process's state."""
    argv, path, variables, folder = sys.argv, sys.path.copy(), os.environ.copy(), Path.cwd()
    out, err = io.StringIO(), io.StringIO()
    sys.argv = ["politics", *map(str, words)]
    os.environ.update({"COLUMNS": "300"} | environment)
    try:
        os.chdir(cwd or folder)
        # After status 124, the command would end this process five seconds later, during another test.
        with (
            contextlib.redirect_stdout(out),
            contextlib.redirect_stderr(err),
            patch("politics.cli._force_exit"),
            patch("politics.runtime.command_line._removed_arguments", []),
        ):
            status = _status()
    finally:
        sys.argv, sys.path[:] = argv, path
        os.environ.clear()
        os.environ.update(variables)
        os.chdir(folder)
    return Result(status, out.getvalue(), err.getvalue())


def _status() -> int:
    try:
        main()
    except SystemExit as exc:
        if isinstance(exc.code, str):  # like the interpreter
            print(exc.code, file=sys.stderr)
            return 1
        return exc.code or 0
    raise AssertionError("main() returned instead of raising SystemExit")
