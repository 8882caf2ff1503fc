"""With a shared key, an outsider can neither register, call nor borrow."""

import logging
import secrets
import socket
import subprocess
import sys

import pytest

from discovery import Registry, RingServer
from discovery.errors import ConnectionLost, DiscoveryError, ServiceNotFound
from discovery.remote import TLS, Address, Client, Server, SharedKey
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Kind, Role
from tests.released import unpack
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.waiting import DEADLINE, until

KEY, OTHER_KEY = "k" * 32, "o" * 32
OPTIONAL = SharedKey(KEY, required=False)


class Counter:
    calls = 0

    def add(self):
        self.calls += 1
        return self.calls


@pytest.fixture
def app():
    return f"lab{secrets.token_hex(4)}"


@pytest.fixture(params=["mdns", "store", "ring"])
def transport(request, tmp_path):
    with RingServer(port=0, host="127.0.0.1", announce=False) as ring:
        options = {"store": f"sqlite:///{tmp_path}/board.db", "ring": f"127.0.0.1:{ring.port}"}
        yield {"heartbeat": 0.2} | {name: value for name, value in options.items() if name == request.param}


def test_outsider_cannot_register_call_or_borrow(app, transport):
    counter = Counter()
    with Registry(app, shared_key=KEY, **transport) as owner, Registry(app, **transport) as outsider:
        url, forged = owner.register("Counter", counter), outsider.register("Forged", Counter())
        with pytest.raises(PermissionError, match="POLITICS_SHARED_KEY"):
            outsider.lookup(url, timeout=DEADLINE).add()
        with (
            pytest.raises((PermissionError, DiscoveryError), match="POLITICS_SHARED_KEY"),
            outsider.borrow(url, timeout=DEADLINE),
        ):
            pass
        assert counter.calls == 0

        with Registry(shared_key=KEY, **transport) as insider:
            with insider.borrow(url, timeout=DEADLINE) as borrowed:
                assert borrowed.add() == 1
                assert until(lambda: insider.providers(url, loans=True)[0].holder)
            until(lambda: insider.refused)
            with pytest.raises(ServiceNotFound):
                insider.lookup(forged, timeout=0)


@pytest.mark.parametrize(
    ("server_key", "client_key", "error"),
    [
        (KEY, OTHER_KEY, ConnectionLost),
        ("", KEY, ConnectionLost),
        (KEY, "", PermissionError),
        (KEY, OPTIONAL, None),
        (OPTIONAL, KEY, None),
        (OPTIONAL, "", None),
        ("", OPTIONAL, None),
    ],
)
def test_call_runs_only_if_both_sides_accept_the_other(server_key, client_key, error):
    counter = Counter()
    with Server("127.0.0.1", shared_key=server_key) as server, Client(shared_key=client_key) as client:
        proxy = client.proxy(server.serve(counter))
        if error:
            with pytest.raises(error, match="shared key"):
                proxy.add()
        else:
            proxy.add()
    assert counter.calls == (0 if error else 1)


def test_replayed_proof_is_rejected():
    with Server("127.0.0.1", shared_key=KEY) as server:
        place, responses, proof = Address.parse(server.serve(Counter()))[1:], [], None
        for _ in range(2):
            with socket.create_connection(place) as sock:
                connection = MessageSocket(sock, Role.CLIENT)
                challenge, nonce = connection.receive(DEADLINE).body, bytes(32)
                proof = proof or nonce + SharedKey(KEY)._proof(b"client", challenge + nonce)
                connection.send(Kind.AUTHENTICATE, proof)
                responses.append(bool(connection.receive(DEADLINE).body))
    assert responses == [True, False]


@pytest.mark.parametrize(("mode", "calls"), [("optional", 1), ("required", 0)])
def test_last_release_is_served_only_in_optional_mode(mode, calls, app, tmp_path, monkeypatch):
    monkeypatch.setenv("POLITICS_SHARED_KEY", KEY)
    monkeypatch.setenv("POLITICS_SHARED_KEY_MODE", mode)
    program = f"import sys, discovery; discovery.Registry().lookup(sys.argv[1], timeout={DEADLINE}).add()"
    counter = Counter()
    with Registry(app) as owner:
        command = [sys.executable, "-c", program, str(owner.register("Counter", counter))]
        done = subprocess.run(command, cwd=unpack("5d01fb4", tmp_path), capture_output=True, text=True)
    assert counter.calls == calls
    assert ("POLITICS_SHARED_KEY" in done.stderr) == (mode == "required")


@pytest.mark.parametrize("value", ["", "short", "${POLITICS_KEY_FROM_VAULT}"])
def test_invalid_key_fails_at_start_up(value, monkeypatch):
    monkeypatch.setenv("POLITICS_SHARED_KEY", value)
    with pytest.raises(ValueError, match=r"(?i)shared.key"):
        Registry()


@pytest.mark.parametrize(("interfaces", "key", "warnings"), [(["lo"], "", 1), (["lo"], KEY, 0), (["127.0.0.1"], "", 0)])
def test_unprotected_registry_warns_once(interfaces, key, warnings, app, caplog):
    with caplog.at_level(logging.WARNING), Registry(app, interfaces=interfaces, shared_key=key) as registry:
        registry.register("One", Counter())
        registry.register("Two", Counter())
    assert caplog.text.count("POLITICS_SHARED_KEY") == warnings


def test_warning_in_optional_mode_names_the_remaining_step(app, caplog):
    with caplog.at_level(logging.WARNING), Registry(app, interfaces=["lo"], shared_key=OPTIONAL) as registry:
        registry.register("Counter", Counter())
    assert "POLITICS_SHARED_KEY_MODE" in caplog.text


def test_borrow_command_reports_a_missing_key(app, tmp_path):
    with Registry(app, shared_key=KEY) as owner:
        url = owner.register("Counter", Counter())
        done = politics("borrow", url, "--wait", DEADLINE, "--", "touch", tmp_path / "ran")
    assert done.status == 1
    assert "POLITICS_SHARED_KEY" in done.err
    assert not (tmp_path / "ran").exists()


def test_commands_call_and_borrow_over_mutual_tls(app, tmp_path):
    make_certificates(tmp_path)
    files = [tmp_path / name for name in ("server.pem", "server.key", "ca.pem")]
    options = [f"--{name}={file}" for name, file in zip(("certificate", "key", "authority"), files, strict=True)]
    with Registry(app, tls=TLS(*files)) as owner:
        url = str(owner.register("Counter", Counter()))
        assert politics("call", url, "add", "--timeout", "30", *options).out.strip() == "1"
        command = [sys.executable, "-m", "politics", "borrow", url, *options, "--", "true"]
        assert subprocess.run(command, timeout=DEADLINE).returncode == 0
