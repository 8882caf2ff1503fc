"""Compatibility with earlier releases: their programs still run, and their data still opens.

The released packages are extracted from the Git history.
"""

import atexit
import functools
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from io import BytesIO
from pathlib import Path

from tests.support.processes import ROOT

RELEASED = (
    "0b556fe",
    "f83f0f4",
    "5d01fb4",
    "c49557c2",
    "f9e8458b",
    "e33a3a07",
    "f3e89fc0",
    "246489a7",
    "c2243671",
    "74a5717f",
    "e07a392d",
    "24183e39",
    "05d0c5b3",
    "d0659020",
    "3cd30a2d",
)
"""The released commits, oldest first."""


def unpack(commit: str, folder: Path, *paths: str) -> Path:
    """Extract `paths` (default: the three packages) of a commit into `folder`, and return it for use in PYTHONPATH."""
    command = ("git", "archive", commit, *(paths or ("politics", "election", "discovery")))
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    assert archive.returncode == 0, f"{archive.stderr.decode()}These tests need the history: git fetch --unshallow"
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    return folder


@functools.cache
def packages_of(commit: str) -> Path:
    """Return a directory with a commit's packages. Tests share it, so that they compile it only once."""
    folder = Path(tempfile.mkdtemp(prefix=f"politics-{commit}-"))
    owner = os.getpid()

    @atexit.register
    def remove() -> None:
        if os.getpid() == owner:  # not in a forked child
            shutil.rmtree(folder, ignore_errors=True)

    return unpack(commit, folder)


def run_released(commit: str, program: str, *words: str, folder: Path) -> bytes:
    """Run source code in `folder` against the packages of a released commit, and return its stdout."""
    env = os.environ | {"PYTHONPATH": str(packages_of(commit))}
    command = [sys.executable, "-c", program, *words]
    return subprocess.run(command, cwd=folder, env=env, check=True, stdout=subprocess.PIPE).stdout
