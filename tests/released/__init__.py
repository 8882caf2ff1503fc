"""What was released: programs written against it, and data stored with it, go on working.

The released packages are taken out of the repository's own history.
"""

import os
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

from tests.support.processes import ROOT

RELEASED = ("0b556fe", "f83f0f4", "5d01fb4")
"""The commits that count as released, the oldest first."""


def unpack(commit: str, folder: Path, *paths: str) -> Path:
    """Put files of a released commit into a folder, by default its three packages; return the folder.

    A program uses them instead of today's with `PYTHONPATH=folder`.
    """
    command = ("git", "archive", commit, *(paths or ("politics", "election", "discovery")))
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    assert archive.returncode == 0, f"{archive.stderr.decode()}These tests need the history: git fetch --unshallow"
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    return folder


def run_released(commit: str, program: str, *words: str, folder: Path) -> bytes:
    """Run the source of a program in a folder, with the packages of a released commit; return what it prints."""
    env = os.environ | {"PYTHONPATH": str(unpack(commit, folder / commit))}
    command = [sys.executable, "-c", program, *words]
    return subprocess.run(command, cwd=folder, env=env, check=True, stdout=subprocess.PIPE).stdout
