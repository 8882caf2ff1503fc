"""Portable builds of Python (conda, uv) lack the names that the C headers of their old build machines did not define.

These tests remove such names. `make conda` also runs them on a real portable build.
"""

import ast
import importlib
import sys
from pathlib import Path

from tests.support.processes import ROOT, run

SYSTEM_MODULES = {"errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket", "sqlite3", "ssl", "time"}
OTHER_PLATFORMS = {"fcntl.F_FULLFSYNC", "os.SEEK_DATA"}
"""The names that we use only outside Linux."""

PORTABLE = """
import fcntl, os, socket, sys, time
for module, names in [
    (fcntl, "F_OFD_GETLK F_OFD_SETLK"), (os, "SEEK_DATA"), (socket, "TCP_USER_TIMEOUT"), (time, "CLOCK_BOOTTIME")
]:
    for name in names.split():
        vars(module).pop(name, None)
sys.modules["_ctypes"] = None  # as in a Python built without libffi
"""


def missing_names(source: str) -> set[str]:
    """Return the attributes of system modules that `source` uses and this Python lacks."""
    nodes = list(ast.walk(ast.parse(source)))
    imported = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names} & SYSTEM_MODULES
    return {
        f"{node.value.id}.{node.attr}"
        for node in nodes
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in imported
        if not hasattr(importlib.import_module(node.value.id), node.attr)
    }


def test_every_system_name_that_we_use_exists() -> None:
    assert missing_names("import fcntl\nfcntl.F_FULLFSYNC") == {"fcntl.F_FULLFSYNC"}
    for package in ("politics", "election", "discovery"):
        for path in (ROOT / package).rglob("*.py"):
            assert missing_names(path.read_text()) <= OTHER_PLATFORMS, path


def on_portable_python(program: str, folder: Path) -> list[str]:
    return run(sys.executable, "-c", PORTABLE + program, cwd=folder).split()


def test_new_sqlite_file_elects_at_once_unless_it_replaces_one_in_use(tmp_path: Path) -> None:
    program = """
import os, shutil
from election import Candidate, LeasePolicy, open_register
terms = []
for _ in range(2):
    register = open_register(f"sqlite:///{os.getcwd()}/state/leases.db")
    terms.append(Candidate(register, "billing", LeasePolicy(ttl=3600), renew_with=lambda *_: None).attempt())
    print(terms[-1] is not None)
    register.close()
    shutil.rmtree("state")
"""
    assert on_portable_python(program, tmp_path) == ["True", "False"]


def test_lease_clock_counts_suspend_and_the_watchdog_shares_it(tmp_path: Path) -> None:
    program = """
import runpy
from election.clock import CLOCK_NAME
print(CLOCK_NAME, flush=True)
sys.argv = ["politics", "lock", "report", "--store", "sqlite:///leases.db", "--", "echo", "reported"]
runpy.run_module("politics", run_name="__main__")
"""
    assert on_portable_python(program, tmp_path) == ["CLOCK_BOOTTIME", "reported"]


def test_unacknowledged_call_times_out(tmp_path: Path) -> None:
    program = """
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Role
with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as line:
    MessageSocket(line, Role.CLIENT)
    print(line.getsockopt(socket.IPPROTO_TCP, 18))  # TCP_USER_TIMEOUT
"""
    assert on_portable_python(program, tmp_path) == ["15000"]
