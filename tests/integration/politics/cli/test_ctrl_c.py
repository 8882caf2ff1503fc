"""Ctrl-C in a script that runs a command under `politics lock`, `borrow` or `register`."""

import os
import re
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from discovery import Registry, RingServer
from election import Lock
from tests.support.commands import politics
from tests.support.leaks import free
from tests.support.processes import running
from tests.support.terminal import AS_PID_1, Terminal, terminal
from tests.support.waiting import DEADLINE, until

POLITICS = str(Path(sys.executable).with_name("politics"))
LOOPBACK = "127.0.0.1"
SCRIPT = ("bash", "-c", '"$@"; echo "next step after $?"', "deploy")
WAIT = 'read _; echo "wrapper $PPID is ready"; read _'
"""Its first `read` returns only once it owns the terminal."""


@pytest.fixture
def shop() -> Iterator[tuple[Registry, list[str]]]:
    """A registry with the service Stock, and the options that find it."""
    with RingServer(port=0, host=LOOPBACK, announce=False) as server:
        ring = f"{LOOPBACK}:{server.port}"
        with Registry("shop", interfaces=[LOOPBACK], ring=ring) as registry:
            registry.register("Stock", {})
            until(lambda: len(server.space) == 1)
            yield registry, ["--ring", ring, "--interface", LOOPBACK]


@pytest.fixture
def wrappers(old_store: str, shop: tuple[Registry, list[str]]) -> dict[str, list[str]]:
    _, ring = shop
    return {
        "lock": [POLITICS, "lock", "billing", "--store", old_store, "--ttl", "10m"],
        "borrow": [POLITICS, "borrow", "distributed://shop/Stock", *ring, "--ttl", "10m", "--wait", "10m"],
        "register": [POLITICS, "register", "distributed://shop/Api", *ring, "--url", "http://192.0.2.1"],
    }


def script(*wrapper: str, command: str = WAIT) -> AbstractContextManager[Terminal]:
    return terminal(*SCRIPT, *wrapper, "--", "sh", "-c", command)


def wait_until_ready(screen: Terminal) -> int:
    """Wait until the command owns the terminal, and return the pid of its wrapper."""
    screen.type("go\n")
    screen.see(" is ready")
    return int(re.findall(r"wrapper (\d+)", screen.text)[0])


@pytest.mark.parametrize("name", ["lock", "borrow", "register"])
def test_ctrl_c_stops_the_script_and_leaves_nothing_held(name, wrappers, shop, old_store):
    with script(*wrappers[name]) as screen:
        wait_until_ready(screen)
        screen.type("\x03")
        assert screen.wait() == -signal.SIGINT
    assert "next step" not in screen.text
    assert "Traceback" not in screen.text
    registry, _ = shop
    assert free(old_store)
    assert not registry.providers("distributed://shop/Api")
    with registry.borrow("Stock", timeout=DEADLINE):
        pass


def test_ctrl_c_stops_a_script_that_waits_for_the_lock(wrappers, old_store):
    with Lock("billing", store=old_store, ttl=600), script(*wrappers["lock"]) as screen:
        screen.see("Waiting for billing")
        screen.type("\x03")
        assert screen.wait() == -signal.SIGINT
    assert "Traceback" not in screen.text


@pytest.mark.parametrize(
    "words",
    [
        ["lock", "billing", "--wait", "0", "--store-timeout", "1"],
        ["borrow", "distributed://shop/Stock", "--wait", "1h"],
    ],
    ids=["lock", "borrow"],
)
def test_ctrl_c_stops_a_script_that_waits_for_a_silent_store(words):
    """For `lock`, the request outlasts `--store-timeout`, so that the wait ends in an error."""
    with socket.create_server((LOOPBACK, 0)) as server:
        server.settimeout(DEADLINE)
        store = f"memcached://{LOOPBACK}:{server.getsockname()[1]}?timeout=5"
        with script(POLITICS, *words, "--store", store) as screen, server.accept()[0]:
            screen.type("\x03")
            assert screen.wait() == -signal.SIGINT


def test_ctrl_c_passes_through_nested_wrappers_and_skips_the_hold(wrappers, old_store):
    with script(*wrappers["lock"], "--hold", "1h", "--", *wrappers["borrow"]) as screen:
        wait_until_ready(screen)
        screen.type("\x03")
        assert screen.wait() == -signal.SIGINT
    assert free(old_store)
    assert "interrupted" in politics("history", "billing", "--store", old_store).out


def test_ctrl_c_stops_the_entrypoint_script_of_a_container(wrappers):
    with terminal(*AS_PID_1, *SCRIPT, *wrappers["lock"], "--", "sh", "-c", WAIT) as screen:
        wait_until_ready(screen)
        screen.type("\x03")
        assert screen.wait() != 0
    assert "next step" not in screen.text


def test_ctrl_z_is_ignored_if_no_shell_could_resume_the_script(wrappers):
    with terminal(*AS_PID_1, *SCRIPT, *wrappers["lock"], "--", "sh", "-c", WAIT) as screen:
        wait_until_ready(screen)
        screen.type("\x1ago\n")
        screen.see("next step after 0")


@pytest.mark.parametrize("name", ["lock", "borrow", "register"])
def test_forwarded_sigint_spares_the_script(name, wrappers):
    with script(*wrappers[name]) as screen:
        os.kill(wait_until_ready(screen), signal.SIGINT)
        assert screen.wait() == 0
    assert "next step after 130" in screen.text


def test_script_goes_on_if_the_command_handles_ctrl_c(wrappers):
    with script(*wrappers["lock"], command=f"trap 'exit 130' INT; {WAIT}") as screen:
        wait_until_ready(screen)
        screen.type("\x03\n")
        assert screen.wait() == 0
    assert "next step after 130" in screen.text


def test_sigint_without_a_terminal_spares_the_script(wrappers):
    with running("setsid", "--wait", *SCRIPT, *wrappers["lock"], "--", "sh", "-c", "kill -INT $$") as process:
        assert process.result() == (0, "next step after 130")
