"""The dashboard under cross-site requests, bad tokens and connection floods."""

import contextlib
import http.client
import json
import os
import socket
from collections.abc import Iterator, Mapping

import pytest

from election import open_register
from politics.ops.dashboard.actions import Actions
from politics.ops.dashboard.app import Dashboard
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.server import MAX_CONNECTIONS, serving
from tests.support.waiting import DEADLINE, until

TOKEN = "an operator's token"
PAUSE = json.dumps({"what": "pause", "name": "mailer"})


@pytest.fixture
def port() -> Iterator[int]:
    """The port of a dashboard with actions enabled."""
    with contextlib.closing(open_register("memory://dashboard")) as register:
        page = Dashboard(PageParts(), Actions(register), TOKEN, names=["status.example.com"])
        with serving(page, "127.0.0.1", 0) as port:
            yield port


def ask(
    port: int, path: str = "/", method: str = "GET", body: str | None = None, **headers: str
) -> tuple[int, Mapping[str, str], str]:
    """Send a request and return its status, headers and body. `sec_fetch_site=` sets Sec-Fetch-Site."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)
    with contextlib.closing(connection):
        connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        answer = connection.getresponse()
        return answer.status, answer.headers, answer.read().decode()


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("127.0.0.1:7648", 200),
        ("[::1]:7648", 200),
        ("localhost", 200),
        ("Status.Example.com", 200),
        ("evil.example", 403),
        ("127.0.0.1.evil.example:80", 403),
        ("[::1", 403),
        ("", 403),
    ],
)
def test_host_header_check_blocks_dns_rebinding(port: int, host: str, status: int) -> None:
    assert ask(port, host=host)[0] == status
    assert ask(port, "/act", "POST", PAUSE, host=host, authorization=f"Bearer {TOKEN}")[0] in (409, status)


@pytest.mark.parametrize("path", ["/", "/events", "/act", "/page.js"])
def test_request_without_a_host_header_gets_only_the_index_page(port: int, path: str) -> None:
    """HAProxy's default health check sends no Host header. Browsers always do."""
    for method in ("GET", "HEAD", "OPTIONS"):
        with socket.create_connection(("127.0.0.1", port), timeout=DEADLINE) as client:
            client.sendall(f"{method} {path} HTTP/1.0\r\n\r\n".encode())
            status = int(client.makefile("rb").readline().split()[1])
        assert status == (200 if path == "/" else 403)


def test_cross_site_requests_can_only_link_to_the_page(port: int) -> None:
    assert ask(port, "/events", sec_fetch_site="cross-site")[0] == 403
    assert ask(port, "/act", "POST", PAUSE, sec_fetch_site="same-site", authorization=f"Bearer {TOKEN}")[0] == 403
    status, headers, _ = ask(port, sec_fetch_site="cross-site")
    assert status == 200
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
    assert "Access-Control-Allow-Origin" not in headers


@pytest.mark.parametrize("given", ["", "Bearer", "Bearer ", f"Bearer {TOKEN[:-1]}", f"Bearer {TOKEN}x", "Bearer \xff"])
def test_action_requires_the_token(port: int, given: str) -> None:
    status, _, body_text = ask(port, "/act", "POST", PAUSE, authorization=given)
    assert (status, "token" in body_text) == (403, True)


def test_log_names_the_proxy_user_but_not_the_password(port: int, caplog: pytest.LogCaptureFixture) -> None:
    for given, who in (("Basic b3BzOnNlY3JldA==", "'ops' at 127.0.0.1"), ("Basic pork", "127.0.0.1")):
        assert ask(port, "/act", "POST", PAUSE, authorization=given, politics_token=TOKEN)[0] == 409
        assert f", by {who}: " in caplog.text
    assert "secret" not in caplog.text


def test_actions_are_disabled_without_a_configured_token() -> None:
    with (
        contextlib.closing(open_register("memory://dashboard")) as register,
        serving(Dashboard(PageParts(), Actions(register)), "127.0.0.1", 0) as port,
    ):
        assert ask(port, "/act", "POST", PAUSE, authorization="Bearer ")[0] == 403


@pytest.mark.parametrize("body", ["", "pork", "[]", "{}", "[" * 4000, '{"what": "eat", "name": "pork"}'])
@pytest.mark.usefixtures("no_garbage_collection")
def test_malformed_action_is_rejected(port: int, body: str) -> None:
    status, _, body_text = ask(port, "/act", "POST", body, authorization=f"Bearer {TOKEN}")
    assert status in (400, 409)
    assert json.loads(body_text)["said"]


@pytest.mark.parametrize("path", ["/../app.py", "/%2e%2e/app.py", "//etc/passwd", "/..%2f..%2fsettings.py", "/act"])
def test_path_traversal_is_rejected(port: int, path: str) -> None:
    assert ask(port, path)[0] in (404, 405)


@pytest.mark.parametrize(
    "request_bytes", [b"", b"GET / HTTP/1.1\r\nX: ", b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n"]
)
def test_dashboard_connections_are_bounded(port: int, request_bytes: bytes) -> None:

    def descriptors() -> int:
        return len(os.listdir("/proc/self/fd"))

    assert ask(port)[0] == 200, "warm up the server"
    before = descriptors()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(300)]
        for client in clients:
            with contextlib.suppress(OSError):  # already disconnected
                client.sendall(request_bytes)
        assert ask(port)[0] == 200
        until(lambda: descriptors() - before - len(clients) <= MAX_CONNECTIONS, "the oldest connections to close")
        assert ask(port)[0] == 200
    until(lambda: descriptors() <= before, "all connections to close")


@pytest.mark.parametrize("framing", ["Content-Length: 999999\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\nfffff\r\n"])
def test_oversized_action_is_refused_before_it_has_arrived(port: int, framing: str) -> None:
    head = f"POST /act HTTP/1.1\r\nHost: localhost\r\nPolitics-Token: {TOKEN}\r\n{framing}"
    with socket.create_connection(("127.0.0.1", port), DEADLINE) as connection:
        connection.sendall(f'{head}{{"what": "pause", "name": "{"x" * 5000}'.encode())
        assert connection.recv(100).startswith(b"HTTP/1.1 413")
