"""What reaches the wire: TLS verification, credentials and proxies. The server is a stub that denies every request."""

import base64
import contextlib
import json
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from election.stores.kubernetes import session
from tests.support.registers import read_error
from tests.support.servers.gateway import assert_every_response_is_an_outage, failing_gateway
from tests.support.waiting import DEADLINE


class Denier(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.headers)
        self.send_error(401)

    def do_CONNECT(self):
        self.do_GET()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Denier) as server:
        server.requests = []
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}", server.requests
        finally:
            server.shutdown()


@pytest.fixture
def error_with(tmp_path, opened):
    """Return a function that reads from a store with these kubeconfig entries, and returns the error's message."""

    def read(cluster, user):
        entries = {"cluster": cluster, "user": user, "context": {"cluster": "test", "user": "test"}}
        config = {f"{kind}s": [{"name": "test", kind: entry}] for kind, entry in entries.items()}
        (tmp_path / "config").write_text(json.dumps(config))
        return str(read_error(opened(f"kubernetes://?kubeconfig={tmp_path}/config&context=test&timeout=10")))

    return read


def test_intermediate_ca_is_trusted_without_its_root(error_with, tmp_path):
    def issue(name, options=""):
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
        command = f"openssl req -x509 {key} -out {name}.pem -subj /CN={name} {options}"
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True, timeout=DEADLINE)

    issue("root")
    issue("ours", "-CA root.pem -CAkey root.key")
    issue("sibling", "-CA root.pem -CAkey root.key")
    issue("api", "-CA ours.pem -CAkey ours.key -addext subjectAltName=IP:127.0.0.1")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "api.pem", tmp_path / "api.key")
    with serving(tls) as (address, requests):
        error_with({"server": f"https://{address}", "certificate-authority": "sibling.pem"}, {"token": "stub"})
        assert not requests
        error_with({"server": f"https://{address}", "certificate-authority": "ours.pem"}, {"token": "stub"})
        assert requests[0]["Authorization"] == "Bearer stub"


@pytest.mark.parametrize(
    "user",
    [
        {"token": "stub"},
        {"username": "worker", "password": "stub"},
        {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "./missing"}},
    ],
    ids=["token", "password", "plugin"],
)
def test_plain_http_carries_no_credentials(error_with, user):
    with serving() as (address, requests):
        assert "https://" in error_with({"server": f"http://{address}"}, user | {"as": "guest"})
    assert requests[0]["Authorization"] is None
    assert requests[0]["Impersonate-User"] == "guest"


@pytest.mark.parametrize("source", ["kubeconfig", "environment"])
def test_proxy_gets_its_password(error_with, monkeypatch, source):
    cluster = {"server": "https://api.example.com"}
    with serving() as (address, requests):
        for name in "no_proxy", "NO_PROXY":
            monkeypatch.delenv(name, raising=False)
        if source == "kubeconfig":
            cluster["proxy-url"] = f"http://app:hidden%40+1@{address}"
        else:
            monkeypatch.setenv("https_proxy", f"app:hidden%40+1@{address}")
        assert "hidden" not in error_with(cluster, {"token": "stub"})
    assert requests[0]["Proxy-Authorization"] == f"Basic {base64.b64encode(b'app:hidden@+1').decode()}"
    assert requests[0]["Authorization"] is None


def test_any_error_from_a_gateway_is_an_outage(tmp_path, monkeypatch):
    monkeypatch.setattr(session, "DENIAL_GRACE_SECONDS", 0)
    monkeypatch.setattr(session, "THROTTLE_SECONDS", 0)
    with failing_gateway() as gateway:
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{gateway.server_port}"}}],
            "users": [{"name": "test", "user": {"token": "secret"}}],
        }
        (tmp_path / "config").write_text(json.dumps(config))
        assert_every_response_is_an_outage(gateway, f"kubernetes://shop?kubeconfig={tmp_path}/config&timeout=10")
