"""What reaches the wire: TLS verification, credentials, proxies and connections. The server is a stub."""

import base64
import contextlib
import json
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from election.stores.kubernetes import session
from tests.support.certificates import make_certificates
from tests.support.processes import running
from tests.support.registers import read_error
from tests.support.servers.gateway import assert_every_response_is_an_outage, failing_gateway
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until


class Denier(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.headers)
        self.send_error(401)

    def do_CONNECT(self):
        self.do_GET()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(tls=None, handler=Denier):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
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


def url_of(folder, cluster):
    """Write a kubeconfig with this `cluster` entry, and return the URL of a store there."""
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": "secret"}}],
    }
    (folder / "config").write_text(json.dumps(config))
    return f"kubernetes://shop?kubeconfig={folder}/config&timeout=10"


@pytest.mark.parametrize(("status", "connections"), [(404, 1), (403, 1), (500, 12), (503, 12)])
def test_requests_share_a_connection_until_a_server_error(tmp_path, opened, status, connections):
    with failing_gateway() as gateway, Proxy(gateway.server_port) as proxy:
        gateway.status = status
        register = opened(url_of(tmp_path, {"server": f"http://127.0.0.1:{proxy.port}"}))
        for _ in range(12):
            read_error(register)
        assert len(proxy.connections) == connections


class QuietWatch(BaseHTTPRequestHandler):
    """Accepts a watch, sends no event, and records when the client disconnects."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response_only(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        with contextlib.suppress(OSError):
            self.rfile.read()
        self.server.requests.append(self.path)


CLOSE_WATCH = """
import sys, threading
from election import open_register
news = threading.Event()
hints = open_register(sys.argv[1]).watch("a", news.set)
news.wait()
(listener,) = (thread for thread in threading.enumerate() if thread.name == "store hints")
hints.close()
listener.join()
sys.stdout.write("closed\\n")
sys.stdout.flush()
threading.Event().wait(600)
"""


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(
    "patch",
    ["", "from gevent import monkey; monkey.patch_all()", "import eventlet; eventlet.monkey_patch()"],
    ids=["threads", "gevent", "eventlet"],
)
def test_closing_a_watch_closes_its_connection(tmp_path, patch, scheme):
    tls = None
    if scheme == "https":
        make_certificates(tmp_path)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    with serving(tls, QuietWatch) as (address, ended):
        cluster = {"server": f"{scheme}://{address}"}
        if tls:
            cluster["certificate-authority"] = "ca.pem"
        # `env` keeps the fork server out, which would have imported our packages before the patch.
        with running("env", sys.executable, "-c", f"{patch}\n{CLOSE_WATCH}", url_of(tmp_path, cluster)) as process:
            process.line("closed")
            until(lambda: ended)
            process.stop()
            assert "Traceback" not in process.result()[1]


@pytest.mark.usefixtures("no_garbage_collection")
def test_any_error_from_a_gateway_is_an_outage(tmp_path, monkeypatch):
    monkeypatch.setattr(session, "DENIAL_GRACE_SECONDS", 0)
    monkeypatch.setattr(session, "THROTTLE_SECONDS", 0)
    with failing_gateway() as gateway:
        url = url_of(tmp_path, {"server": f"http://127.0.0.1:{gateway.server_port}"})
        assert_every_response_is_an_outage(gateway, url)
