"""Compatibility with earlier releases: their programs still run, and their data still opens.

The released packages are extracted from the Git history.
"""

import os
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

from tests.support.processes import ROOT

RELEASED = ("0b556fe", "f83f0f4", "5d01fb4", "c49557c2", "f9e8458b", "e33a3a07")
"""The released commits, oldest first."""


def unpack(commit: str, folder: Path, *paths: str) -> Path:
    """Extract `paths` (default: the three packages) of a commit into `folder`, and return it for use in PYTHONPATH."""
    command = ("git", "archive", commit, *(paths or ("politics", "election", "discovery")))
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    assert archive.returncode == 0, f"{archive.stderr.decode()}These tests need the history: git fetch --unshallow"
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    return folder


def run_released(commit: str, program: str, *words: str, folder: Path) -> bytes:
    """Run source code in `folder` against the packages of a released commit, and return its stdout."""
    env = os.environ | {"PYTHONPATH": str(unpack(commit, folder / commit))}
    command = [sys.executable, "-c", program, *words]
    return subprocess.run(command, cwd=folder, env=env, check=True, stdout=subprocess.PIPE).stdout
