"""Health checks: the HTTP request, the failure threshold, and a server that checks itself."""

import contextlib
import logging
import queue
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx
import pytest

from discovery import Registry
from discovery.errors import BadURL
from discovery.registry.health import STARTUP_POLL_SECONDS
from discovery.remote import TLS
from election.stores.memory import MemoryRegister
from tests.support.certificates import make_certificates
from tests.support.waiting import DEADLINE, until

LOOPBACK, URL = "127.0.0.1", "http://192.0.2.1"


class Site(BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        if query == "hints":
            self.wfile.write(2 * b"HTTP/1.1 103 Early Hints\r\nLink: </style.css>; rel=preload\r\n\r\n")
        if path == "/slow":
            threading.Event().wait(2 * STARTUP_POLL_SECONDS)
        status, headers = {
            "/down": (503, {}),
            "/to": (307, {"Location": query, "Set-Cookie": "seen=1"}),
            "/loop": (302, {"Location": "/loop"}),
            "/cookie": (200 if self.headers["Cookie"] == "seen=1" else 403, {}),
            "/private": (200 if self.headers["Authorization"] == "Basic dTpwQA==" else 401, {}),
            "/agent": (200 if self.headers["User-Agent"] and self.headers["Accept"] else 403, {}),
            "/truncated": (200, {"Content-Length": "10"}),
        }.get(path, (200, {}))
        self.send_response(status)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"{LOOPBACK}:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture
def registry():
    with Registry("shop", interfaces=[LOOPBACK], store=MemoryRegister(), secret="s") as registry:
        yield registry


def reason(registry, name="Api"):
    return registry.providers(name)[0].unhealthy


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/to?/up", ""),
        ("/to?/down", "/down: HTTP 503"),
        ("/to?/to?/down?token=secret", "/down: HTTP 503"),
        ("/loop", "loop"),
        ("/to?file:///", "invalid redirect"),
        ("/to?/cookie", ""),
        ("/to?/private", ""),
        ("/to?http://{other}/private", "401"),
        ("/agent", ""),
        ("/zwölf uhr", ""),
        ("/truncated", "IncompleteRead"),
        ("/slow", ""),
        ("/up?hints", ""),
        ("/down?hints", "HTTP 503"),
    ],
)
def test_http_check_is_an_ordinary_request_without_a_proxy(registry, monkeypatch, path, expected):
    monkeypatch.setenv("http_proxy", f"http://{LOOPBACK}:1")
    with serving(HTTPServer((LOOPBACK, 0), Site)) as address, serving(HTTPServer((LOOPBACK, 0), Site)) as other:
        registry.register("Api", url=URL, check=f"http://u:p%40@{address}{path.format(other=other)}")
        assert expected in reason(registry) if expected else not reason(registry)


def test_https_check_trusts_the_given_authority(registry, tmp_path):
    make_certificates(tmp_path)
    server, context = HTTPServer((LOOPBACK, 0), Site), TLS(tmp_path / "server.pem", tmp_path / "server.key")
    server.socket = context.for_server().wrap_socket(server.socket, server_side=True)
    with serving(server) as address:
        registry.register("Api", url=f"https://{address}", check="/up", check_authority=tmp_path / "ca.pem")
        registry.register("Web", url=f"https://{address}", check="/up")
        assert not reason(registry)
        assert "CERTIFICATE" in reason(registry, "Web")


def test_only_consecutive_failures_count_and_recovery_is_logged(registry, caplog):
    results, seen = [False, True, False, False, True, False, False, False, True], queue.SimpleQueue()
    registered = threading.Event()

    def check():
        if len(results) < 9 and registered.wait(DEADLINE):
            seen.put(not reason(registry))
        return results.pop(0) if results else True

    registry.register("Api", url=URL, check=check, check_failures=3, check_interval=0.01, check_timeout=DEADLINE)
    registered.set()
    assert [seen.get(timeout=DEADLINE) for _ in range(9)] == [False, *[True] * 6, False, True]
    levels = [record.levelno for record in caplog.records if "healthy" in record.getMessage()]
    assert levels == [logging.WARNING] * 4


def test_check_that_hangs_reaches_the_threshold(registry):
    hangs, released = threading.Event(), threading.Event()

    def check():
        return not hangs.is_set() or released.wait()

    registry.register("Api", url=URL, check=check, check_failures=3, check_interval=0.01, check_timeout=0.1)
    until(lambda: not reason(registry))
    hangs.set()
    until(lambda: "longer than" in reason(registry))
    released.set()
    until(lambda: not reason(registry))


@pytest.mark.parametrize("kind", ["path", "function", "not listening"])
def test_server_registers_itself_before_it_serves(registry, kind):
    server = HTTPServer((LOOPBACK, 0), Site, bind_and_activate=False)
    server.server_bind()
    if kind != "not listening":
        server.server_activate()
    url = f"http://{LOOPBACK}:{server.server_port}"
    check = (lambda: httpx.get(url, timeout=None, trust_env=False).is_success) if kind == "function" else "/up"
    registry.register("Api", url=url, check=check, check_interval=3600, check_timeout=DEADLINE)
    assert ("refused" if kind == "not listening" else "first") in reason(registry)
    server.server_activate()
    with serving(server):
        assert registry.find("Api", timeout=DEADLINE) == url


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"check": int, "check_failures": 0}, ValueError),
        ({"check": int, "check_failures": 1.5}, ValueError),
        ({"check_failures": 2}, TypeError),
        ({"check": "/up", "check_authority": "missing.pem"}, BadURL),
        ({"check": "/up", "check_authority": ""}, BadURL),
        ({"check": "tcp://localhost:1", "check_authority": "ca.pem"}, BadURL),
    ],
)
def test_invalid_option_registers_nothing(registry, options, error):
    with pytest.raises(error):
        registry.register("Api", url=URL, **options)
    assert registry.providers() == []
