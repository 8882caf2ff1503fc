"""`politics ring`: serving and listing."""

import json
import re
import signal
import socket
import sys
from pathlib import Path

import pytest

from discovery import Registry
from discovery.remote import TLS, Client
from discovery.rings import Registration, RingFinger, RingServer
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.processes import Process, running
from tests.support.waiting import DEADLINE, until

POLITICS = str(Path(sys.executable).parent / "politics")
HOST = "127.0.0.1"


class Clock:
    def tick(self) -> int:
        return 1


def port_of(process: Process) -> int:
    return int(process.line("ring on port").split()[-1])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_ring_serves_until_a_signal(number: signal.Signals) -> None:
    with running(POLITICS, "ring", "--port", "0", "--host", HOST, "--verbose") as ring:
        finger = RingFinger([HOST], port_of(ring))
        with Registration(Clock(), description="ticks", finger=finger) as registration:
            assert registration.wait(DEADLINE)
            assert re.search(r"registered Clock  \S+:\d+\S*  ticks", ring.line("registered Clock"))
        ring.line("expired Clock")
        ring.popen.send_signal(number)
        code, output = ring.result()
        assert (code, output.splitlines()[-1]) == (0, "ring closed")


@pytest.mark.parametrize(
    "command",
    [
        ["ring", "--port", "0", "--host", HOST],
        ["borrow", "Nobody", "--interface", HOST, "--", "true"],
        ["share", "{folder}/inbox.py", "--store", "sqlite:///{folder}/store.db"],
    ],
)
def test_systemd_is_notified(command: list[str], tmp_path: Path) -> None:
    (tmp_path / "inbox.py").write_text("def client(inbox): inbox.get()")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(DEADLINE)
        manager.bind(str(tmp_path / "notify"))
        env = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "200000"}
        with running(POLITICS, *(word.format(folder=tmp_path) for word in command), env=env):
            assert [manager.recv(99), manager.recv(99)] == [b"READY=1", b"WATCHDOG=1"]


def test_reload_tls_serves_a_renewed_certificate(tmp_path: Path) -> None:
    make_certificates(tmp_path)
    tls = ["--certificate", tmp_path / "server.pem", "--key", tmp_path / "server.key", "--reload-tls"]
    with running(POLITICS, "ring", "--port", "0", "--host", HOST, *tls) as process:
        port = port_of(process)
        make_certificates(tmp_path)
        with Client(tls=TLS(authority=tmp_path / "ca.pem")) as client:
            ring = RingFinger([HOST], port, client=client).lookup_ring_any(DEADLINE)
            assert ring.read_all(("anything",)) == []


def test_list_groups_services_by_host() -> None:
    with (
        RingServer(port=0, host=HOST, announce=False) as one,
        RingServer(port=0, host=HOST, announce=False) as two,
        Client() as client,
    ):
        ports = [one.port, two.port]
        for port in ports:
            ring = RingFinger([HOST], port, client=client).lookup_ring_any()
            ring.write(("name", f"Plain{port}", "no reference", "text"))
            ring.write(("another", "tuple"))
        hosts = [word for port in ports for word in ("--host", f"{HOST}:{port}")]
        listed = politics("ring", "--list", *hosts)
        assert (listed.status, listed.out.splitlines()[0]) == (0, HOST)
        assert all(f"Plain{port}" in listed.out for port in ports)
        listed = politics("ring", "--list", "--json", *hosts)
        assert {service["name"] for service in json.loads(listed.out)[HOST]} == {f"Plain{port}" for port in ports}


def test_control_characters_from_clients_are_escaped() -> None:
    with running(POLITICS, "ring", "--port", "0", "--host", HOST, "--verbose") as one, Client() as client:
        ring = RingFinger([HOST], port_of(one), client=client).lookup_ring_any()
        ring.write(("name", "Evil", "no reference", "\x1b]0;owned\x07 [/b]\x9b2J\u202e"))
        listed = politics("ring", "--list", "--host", f"{HOST}:{port_of(one)}")
        assert listed.status == 0
        for said in (listed.out.splitlines()[1], one.line("registered Evil")):
            assert "owned" in said
            assert said.isprintable()


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (["--list", "--host", HOST, "--port", "1"], 1, f"{HOST}:1"),
        (["--port", "99999"], 2, "99999"),
        *((["--list", "--host", bad], 2, f"ring address {bad!r}") for bad in ("h:port", "h:99999", "[::1", "a b", "")),
        (["--host", f"{HOST}:7"], 1, f"port 7647 of {HOST}:7"),
        (["--port", "0", "--access", "permit all"], 2, "permit"),
        (["--host", "a", "--host", "b"], 2, "one interface"),
        (["--port", "0", "--json"], 2, "--list"),
        (["--certificate", "/nowhere.pem"], 2, "nowhere"),
        (["--host", HOST, "--port", "0", "--key", __file__], 2, "--certificate"),
        (["--host", HOST, "--port", "0", "--reload-tls"], 2, "--certificate"),
        (["--list", "--host", HOST, "--key", __file__], 2, "--certificate"),
    ],
)
def test_errors_and_exit_codes(arguments: list[str], code: int, said: str) -> None:
    outcome = politics("ring", *arguments)
    assert (outcome.status, said in outcome.said) == (code, True), outcome


def test_port_in_use_exits_with_1() -> None:
    with socket.create_server((HOST, 0)) as taken:
        outcome = politics("ring", "--host", HOST, "--port", taken.getsockname()[1])
        message = f"port {taken.getsockname()[1]} of {HOST}: Address already in use"
    assert (outcome.status, message in outcome.said) == (1, True), outcome


def test_list_includes_registry_services() -> None:
    with RingServer(port=0, host=HOST, announce=False) as server:
        where = f"{HOST}:{server.port}"
        with Registry("listed", interfaces=[HOST], ring=where) as registry:
            url = registry.register("Clock", Clock(), "ticks", shared=True)
            until(lambda: len(server.space) == 1)
            listed = politics("ring", "--list", "--host", where)
            assert (listed.status, listed.out.splitlines()[0]) == (0, HOST)
            assert re.fullmatch(rf"  {url}  remote://{HOST}:\d+/\S+  ticks", listed.out.splitlines()[1])
            listed = politics("ring", "--list", "--json", "--host", where)
            assert [service["name"] for service in json.loads(listed.out)[HOST]] == [url]
