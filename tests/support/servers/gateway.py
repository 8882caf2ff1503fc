"""An HTTP gateway that responds with errors of its own, instead of forwarding requests to a store."""

import contextlib
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from election import StoreUnavailable, open_register
from tests.support.registers import read_error

STATUSES = [200, 302, 400, 401, 403, 404, 409, 422, 429, 502]
BODIES = [
    b"",
    b"404 page not found\n",
    b"<html>\n<h1>Bad Gateway \xff</h1>\n</html>",
    b"null",
    b'["error"]',
    b'{"header": "missing"}',
    b'{"error": {"code": 502}, "details": "no upstream"}',
    b'{"code": 7, "message": "permission denied", "details": []}',
    b'{"kind": "Status", "message": null, "details": null}',
    b"[" * 5000,
]


class Gateway(ThreadingHTTPServer):
    """Responds to every request with `status` and `body`."""

    status = 502
    body = b""


class Handler(BaseHTTPRequestHandler):
    server: Gateway
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(self.server.status)
        self.send_header("Content-Length", str(len(self.server.body)))
        self.end_headers()
        self.wfile.write(self.server.body)

    def do_POST(self) -> None:
        self.do_GET()


@contextlib.contextmanager
def failing_gateway() -> Iterator[Gateway]:
    with Gateway(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def assert_every_response_is_an_outage(gateway: Gateway, url: str) -> None:
    with contextlib.closing(open_register(url)) as register:
        for status in STATUSES:
            for body in BODIES:
                gateway.status = status
                gateway.body = body
                assert not read_error(register).permanent, (status, body)
                with pytest.raises(StoreUnavailable) as caught:
                    register.swap("a", b"1", None)
                assert not caught.value.permanent, (status, body)
