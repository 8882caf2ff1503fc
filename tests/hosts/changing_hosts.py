"""Shared by the stories in which a provider's host gains, loses or changes its address. Run them with `inside`."""

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from tests.support.processes import ROOT, Process, running

CLIENT, FIRST, SECOND = "198.51.100.1", "198.51.100.2", "198.51.100.3"
REMOTE = ("ip", "netns", "exec", "remote")
"""The prefix that runs a command on the other host."""


def ip(*commands: str, on: tuple[str, ...] = ()) -> None:
    subprocess.run([*on, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


@contextlib.contextmanager
def two_hosts() -> Iterator[str]:
    """Link this host to another, and yield the URL of a store that both can reach. Neither has an address yet."""
    assert os.getpid() == 1, "Refusing to change the real network. Start this process with INSIDE"
    subprocess.run("mount -t tmpfs none /run && mkdir /run/netns", shell=True, check=True)
    ip("netns add remote", "link add eth0 type veth peer name eth0 netns remote")
    for host in ((), REMOTE):
        ip("link set lo up", "link set eth0 addrgenmode none", "link set eth0 up", on=host)
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = folder
        yield f"sqlite:///{folder}/store.db"


def set_address(address: str | None, on: tuple[str, ...] = ()) -> None:
    """Replace a host's address, or only remove it."""
    additions = [f"address add {address}/24 dev eth0"] if address else []
    ip("address flush dev eth0", *additions, on=on)


@contextlib.contextmanager
def provider(code: str, *arguments: str, on: tuple[str, ...] = (), packages: str = str(ROOT)) -> Iterator[Process]:
    """Run a program with the packages in a directory, and wait until it prints `ready`."""
    with running(*on, "env", f"--chdir={packages}", sys.executable, "-c", code, *arguments) as process:
        process.line("ready")
        yield process
