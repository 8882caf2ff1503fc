"""Strangers at the dashboard: pages of other sites, guesses of the token, and clients that are silent, slow or many."""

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
    """The port of a page from which one can act."""
    with contextlib.closing(open_register("memory://dashboard")) as register:
        page = Dashboard(PageParts(), Actions(register), TOKEN, names=["status.example.org"])
        with serving(page, "127.0.0.1", 0) as port:
            yield port


def ask(
    port: int, path: str = "/", method: str = "GET", body: str | None = None, **headers: str
) -> tuple[int, Mapping[str, str], str]:
    """Send a request; the status, headers and text of the answer. `sec_fetch_site` is the header Sec-Fetch-Site."""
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
        ("Status.Example.org", 200),
        ("evil.example", 403),
        ("127.0.0.1.evil.example:80", 403),
        ("[::1", 403),
        ("", 403),
    ],
)
def test_a_page_of_another_site_cannot_pretend_to_be_this_one(port: int, host: str, status: int) -> None:
    """Its name may lead to this machine, but a browser says which name it asks for."""
    assert ask(port, host=host)[0] == status
    assert ask(port, "/act", "POST", PAUSE, host=host, authorization=f"Bearer {TOKEN}")[0] in (409, status)


@pytest.mark.parametrize("path", ["/", "/events", "/act", "/page.js"])
def test_who_names_no_host_learns_only_that_the_page_is_there(port: int, path: str) -> None:
    """As HAProxy asks by default. Every browser names a host."""
    for method in ("GET", "HEAD", "OPTIONS"):
        with socket.create_connection(("127.0.0.1", port), timeout=DEADLINE) as client:
            client.sendall(f"{method} {path} HTTP/1.0\r\n\r\n".encode())
            status = int(client.makefile("rb").readline().split()[1])
        assert status == (200 if path == "/" else 403)


def test_a_page_of_another_site_can_only_link_here(port: int) -> None:
    """It can neither read the stream nor act, nor show this page in a frame."""
    assert ask(port, "/events", sec_fetch_site="cross-site")[0] == 403
    assert ask(port, "/act", "POST", PAUSE, sec_fetch_site="same-site", authorization=f"Bearer {TOKEN}")[0] == 403
    status, headers, _ = ask(port, sec_fetch_site="cross-site")
    assert status == 200
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
    assert "Access-Control-Allow-Origin" not in headers


@pytest.mark.parametrize("given", ["", "Bearer", "Bearer ", f"Bearer {TOKEN[:-1]}", f"Bearer {TOKEN}x", "Bearer \xff"])
def test_nothing_is_done_without_the_token(port: int, given: str) -> None:
    """Whatever is sent in its place."""
    status, _, said = ask(port, "/act", "POST", PAUSE, authorization=given)
    assert (status, "not the token" in said) == (403, True)


def test_the_log_names_the_user_whom_a_proxy_has_let_in(port: int, caplog: pytest.LogCaptureFixture) -> None:
    """The password for the proxy leaves the token a header of its own, and does not get into the log."""
    for given, who in (("Basic b3BzOnNlY3JldA==", "'ops' at 127.0.0.1"), ("Basic pork", "127.0.0.1")):
        assert ask(port, "/act", "POST", PAUSE, authorization=given, politics_token=TOKEN)[0] == 409
        assert f", by {who}: " in caplog.messages[-1]
    assert "secret" not in caplog.text


def test_a_page_without_a_token_does_nothing_at_all() -> None:
    """An empty token is none."""
    with (
        contextlib.closing(open_register("memory://dashboard")) as register,
        serving(Dashboard(PageParts(), Actions(register)), "127.0.0.1", 0) as port,
    ):
        assert ask(port, "/act", "POST", PAUSE, authorization="Bearer ")[0] == 403


@pytest.mark.parametrize("body", ["", "pork", "[]", "{}", "[" * 100_000, '{"what": "eat", "name": "pork"}'])
def test_nonsense_with_the_token_is_refused(port: int, body: str) -> None:
    """With a sentence, and not with an error of the server."""
    status, _, said = ask(port, "/act", "POST", body, authorization=f"Bearer {TOKEN}")
    assert status in (400, 409)
    assert json.loads(said)["said"]


@pytest.mark.parametrize("path", ["/../app.py", "/%2e%2e/app.py", "//etc/passwd", "/..%2f..%2fsettings.py", "/act"])
def test_only_the_files_of_the_page_can_be_read(port: int, path: str) -> None:
    """Nothing beside them."""
    assert ask(port, path)[0] in (404, 405)


@pytest.mark.parametrize("said", [b"", b"GET / HTTP/1.1\r\nX: ", b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n"])
def test_many_connections_take_a_few_descriptors(port: int, said: bytes) -> None:
    """Silent ones, half requests and readers who never read: those that came last are kept, and others are answered."""

    def descriptors() -> int:
        return len(os.listdir("/proc/self/fd"))

    assert ask(port)[0] == 200, "the server is there, with all that it needs"
    before = descriptors()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(300)]
        for client in clients:
            with contextlib.suppress(OSError):  # it has been hung up on
                client.sendall(said)
        assert ask(port)[0] == 200
        until(lambda: descriptors() - before - len(clients) <= MAX_CONNECTIONS, "the end of the oldest connections")
        assert ask(port)[0] == 200
    until(lambda: descriptors() <= before, "the end of all connections")
