"""The examples in `examples/rings`."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from discovery import RingServer
from tests.support import warm
from tests.support.processes import ROOT, running
from tests.support.waiting import DEADLINE

EXAMPLES = ROOT / "examples" / "rings"


@pytest.fixture
def ring() -> Iterator[str]:
    with RingServer(port=0, host="127.0.0.1", announce=False) as server:
        yield f"127.0.0.1:{server.port}"


def example(name: str, *arguments: str) -> list[str]:
    command = [sys.executable, str(EXAMPLES / f"{name}.py"), *arguments]
    return warm.run(command, stdout=subprocess.PIPE, text=True, timeout=DEADLINE, check=True).stdout.splitlines()


def test_client_calls_the_service_and_the_list_shows_it(ring: str) -> None:
    with running(sys.executable, "-u", str(EXAMPLES / "hello_service.py"), ring) as service:
        greeting, proxy = example("hello_client", ring)
        assert greeting == f"says hello: Hello, world! Yours, {service.popen.pid}"
        listed, where = example("service_list", ring)
        assert listed == "HelloWorld: says hello"
        assert where.strip() == proxy


def test_rings_are_selected_by_port_and_gone_once_closed() -> None:
    before, chosen, both, closed = example("two_rings")
    assert before == "before the lookup: None"
    assert chosen == "by its port: second"
    assert both == "all: ['first', 'second']"
    assert closed == "closed: Found no ring at localhost:N, 127.0.0.1:N, localhost:M"
