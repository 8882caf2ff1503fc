"""`distributed://` URLs in httpx and requests, against real HTTP servers."""

import asyncio
import contextlib
import copy
import io
import pickle
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import urlsplit

import httpx
import httpx2
import pytest
import requests
from urllib3 import Retry

from discovery import Registry, RingServer
from discovery.errors import BadTime, ServiceNotFound
from discovery.http import AsyncTransport, ServiceSession, Transport
from tests.support.fakes import elect
from tests.support.waiting import DEADLINE, until

LOOPBACK = "127.0.0.1"
API = "distributed://Shop/Api"
CONNECT_ERRORS = (httpx.ConnectError, httpx2.ConnectError, requests.ConnectionError)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.received.append(SimpleNamespace(path=self.path, headers=self.headers, body=body))
        if self.path.endswith("/crash"):
            return
        _, redirect, location = self.path.partition("/redirect?")
        self.send_response(307 if redirect else self.server.status)
        self.send_header("Location", location)
        self.send_header("Provider", self.server.url)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        self.do_GET()

    def log_message(self, *args):
        pass


class Shop:
    """Creates registries on one ring, and HTTP servers that they announce."""

    def __init__(self, stack):
        self.stack = stack
        self.ring = stack.enter_context(RingServer(port=0, host=LOOPBACK, announce=False))
        self.consumer = self.registry()

    def registry(self):
        registry = Registry("Shop", interfaces=[LOOPBACK], ring=f"{LOOPBACK}:{self.ring.port}")
        registry._publisher.listen = 0  # no name conflicts here, so save 0.4 s per provider
        self.stack.callback(registry.close)
        return registry

    def provider(self, path="", listening=True, **options):
        """Return a registered server. Until its `listen()` is called, its port refuses connections."""
        server = self.stack.enter_context(ThreadingHTTPServer((LOOPBACK, 0), Handler, bind_and_activate=False))
        server.server_bind()
        server.url, server.received, server.status = f"http://{LOOPBACK}:{server.server_port}{path}", [], 200

        def listen():
            server.server_activate()
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            self.stack.callback(server.shutdown)

        server.listen = listen
        if listening:
            listen()
        self.announce(server.url, **options)
        return server

    def announce(self, url, **options):
        known = len(self.consumer.providers())
        self.registry().register("Api", url=url, shared=True, **options)
        until(lambda: len(self.consumer.providers()) > known)


@pytest.fixture
def shop():
    with contextlib.ExitStack() as stack:
        yield Shop(stack)


@pytest.fixture(params=["httpx", "httpx async", "httpx2", "httpx2 async", "requests"])
def connect(request, shop):
    """Return a function that creates a client, and returns its blocking `request` method."""

    def connect(registry=shop.consumer, **options):
        options = {"lookup_timeout": 0} | options
        if request.param == "requests":
            session = shop.stack.enter_context(ServiceSession(registry, **options))
            session.trust_env = False
            return session.request
        library = httpx2 if "httpx2" in request.param else httpx
        if "async" not in request.param:
            client = library.Client(transport=Transport(registry, **options), follow_redirects=True)
            return shop.stack.enter_context(client).request
        runner = shop.stack.enter_context(asyncio.Runner(loop_factory=asyncio.new_event_loop))
        client = library.AsyncClient(transport=AsyncTransport(registry, **options), follow_redirects=True)
        shop.stack.callback(lambda: runner.run(client.aclose()))
        return lambda *args, **kwargs: runner.run(client.request(*args, **kwargs))

    return connect


@pytest.fixture
def shorten_connect_timeout(monkeypatch):
    """Return a function that gives one port a short connect timeout, which a healthy provider could miss."""
    ports, seconds = set(), 0.2

    def shorten_for_httpx(transport, name):
        send = getattr(transport, name)

        def send_with_timeout(self, request):
            if request.url.port in ports:
                request.extensions = {**request.extensions, "timeout": {"connect": seconds}}
            return send(self, request)

        monkeypatch.setattr(transport, name, send_with_timeout)

    for library in (httpx, httpx2):
        shorten_for_httpx(library.HTTPTransport, "handle_request")
        shorten_for_httpx(library.AsyncHTTPTransport, "handle_async_request")

    send = requests.adapters.HTTPAdapter.send

    def send_with_timeout(self, request, **options):
        if urlsplit(request.url).port in ports:
            options["timeout"] = (seconds, DEADLINE)
        return send(self, request, **options)

    monkeypatch.setattr(requests.adapters.HTTPAdapter, "send", send_with_timeout)
    return ports.add


def spread(send, url=f"{API}/orders", count=6):
    return Counter(send("GET", url).headers["Provider"] for _ in range(count))


def test_request_keeps_its_path_query_headers_and_body(shop, connect):
    server, send = shop.provider("/v1/"), connect()
    response = send("POST", f"{API}/a%2Fb c", params={"version": "9"}, json=7, headers={"Trace": "t"})
    send("GET", API, headers={"Host": "api.example.com"})
    send("GET", f"{server.url}plain")
    first, second, third = server.received
    assert (first.path, first.body, first.headers["Trace"]) == ("/v1/a%2Fb%20c?version=9", b"7", "t")
    assert first.headers.get_all("Host") == [f"{LOOPBACK}:{server.server_port}"]
    assert str(response.url).startswith("distributed://")
    assert (second.path, second.headers["Host"], third.path) == ("/v1/", "api.example.com", "/v1/plain")


def test_requests_rotate_among_healthy_providers_that_match(shop, connect):
    old, new, send = shop.provider(metadata={"version": "1"}), shop.provider(metadata={"version": "2"}), connect()
    shop.provider(metadata={"version": "2"}, check=lambda: False)
    assert spread(send, f"{API}/orders?version=2") == {old.url: 3, new.url: 3}
    assert spread(send, f"{API};version=2/orders?version=1") == {new.url: 6}
    assert new.received[-1].path == "/orders?version=1"
    assert spread(send, f"{API}?version=1") == {old.url: 6}


def test_unreachable_provider_is_skipped_and_then_avoided(shop, connect):
    up, down, send, forgiving = shop.provider(), shop.provider(listening=False), connect(), connect(cooldown=0)
    assert spread(forgiving) == {up.url: 6}
    for number in range(4):
        send("POST", f"{API}/orders", json=number)
    assert [request.body for request in up.received[6:]] == [b"0", b"1", b"2", b"3"]
    down.listen()
    assert spread(send) == {up.url: 6}
    assert spread(forgiving) == {up.url: 3, down.url: 3}


def test_request_that_was_received_is_not_repeated(shop, connect):
    one, two = shop.provider(), shop.provider()
    with pytest.raises((httpx.RemoteProtocolError, httpx2.RemoteProtocolError, requests.ConnectionError)):
        connect()("GET", f"{API}/crash")
    assert len(one.received + two.received) == 1


def test_avoided_leader_is_retried_and_a_former_leader_is_never_used(shop, connect):
    stale, current = shop.stack.enter_context(elect()), shop.stack.enter_context(elect())
    current.fence = stale.fence + 1
    former, leader, send = shop.provider(term=stale), shop.provider(listening=False, term=current), connect()
    with pytest.raises(CONNECT_ERRORS):
        send("GET", API)
    leader.listen()
    assert spread(send) == {leader.url: 6}
    assert former.received == []


def test_redirect_stays_in_the_service_with_its_credentials(shop, connect):
    server = shop.provider("/v1")
    response = connect()("GET", f"{API}/redirect?/v1/orders/8", headers={"Authorization": "Bearer t"})
    assert str(response.url).endswith("/Api/orders/8")
    assert (server.received[1].path, server.received[1].headers["Authorization"]) == ("/v1/orders/8", "Bearer t")


def test_request_starts_the_registry_and_waits_for_a_provider(shop, connect):
    send = connect(shop.registry(), lookup_timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        response = threads.submit(send, "GET", API)
        assert shop.provider().url == response.result().headers["Provider"]


def test_errors_belong_to_the_http_library(shop, connect):
    send = connect()
    shop.consumer.register("Phone", url="adb://phone.example.com")
    with pytest.raises(CONNECT_ERRORS, match="Did you mean") as raised:
        send("GET", "distributed://Shop/Phones/1")
    assert isinstance(raised.value.__cause__, ServiceNotFound)
    with pytest.raises(CONNECT_ERRORS, match="not an HTTP service"):
        send("GET", "distributed://Shop/Phone/1")
    for url in ("distributed://Shop", f"{API};version/orders"):
        with pytest.raises((httpx.InvalidURL, httpx2.InvalidURL, requests.exceptions.InvalidURL)):
            send("GET", url)
    with pytest.raises(BadTime, match="cooldown"):
        connect(cooldown=-1)


def test_connect_timeout_fails_over(shop, connect, shorten_connect_timeout):
    up, full = shop.provider(), shop.provider(listening=False)
    full.socket.listen(0)
    with socket.create_connection(full.server_address):  # fills the backlog, so further connections hang
        send = connect()
        shorten_connect_timeout(full.server_port)
        assert {send("GET", API, timeout=DEADLINE).headers["Provider"] for _ in range(2)} == {up.url}


def test_every_failure_before_sending_fails_over(shop, connect, shorten_connect_timeout):
    up, silent = shop.provider(), shop.stack.enter_context(socket.create_server((LOOPBACK, 0)))
    shop.announce(up.url.replace("http:", "https:"))  # it does not speak TLS
    shop.announce(f"https://{LOOPBACK}:{silent.getsockname()[1]}")  # the handshake times out
    shop.announce("http://a..example.com")
    send = connect()
    shorten_connect_timeout(silent.getsockname()[1])
    assert [send("POST", API, json=number, timeout=DEADLINE).status_code for number in range(6)] == [200] * 6
    assert len(up.received) == 6


def test_providers_with_one_url_are_one_endpoint(shop, connect):
    crowded, single, down = shop.provider(), shop.provider(), shop.provider(listening=False)
    for url in (crowded.url, f"{crowded.url}/", down.url):
        shop.announce(url)
    send = connect()
    spread(send)
    down.listen()
    assert spread(send) == {crowded.url: 3, single.url: 3}
    shop.announce(down.url)  # a restart ends the cooldown
    assert spread(send) == {crowded.url: 2, single.url: 2, down.url: 2}


def test_errors_explain_params_and_hide_passwords(shop, connect):
    down, send = shop.provider(listening=False), connect()
    with pytest.raises(CONNECT_ERRORS, match="params="):
        send("GET", API, params={"q": "shoes"})
    with pytest.raises((httpx.InvalidURL, httpx2.InvalidURL, requests.exceptions.InvalidURL), match="params="):
        send("GET", API, params={"q[]": "shoes"})
    shop.announce(down.url.replace("//", "//opensesame@"), metadata={"login": "1"})
    with pytest.raises(CONNECT_ERRORS) as raised:
        send("GET", "distributed://me:opensesame@Shop/Api;login=1/")
    assert "opensesame" not in f"{raised.value} {raised.value.__notes__}"


@pytest.mark.parametrize("library", [httpx, httpx2], ids=["httpx", "httpx2"])
def test_failed_request_that_is_sent_again_goes_to_another_provider(shop, library):
    busy, _ = shop.provider(), shop.provider()
    busy.status = 503
    with library.Client(transport=Transport(shop.consumer)) as client:
        sent = [client.build_request("GET", API) for _ in range(4)]
        failed = [request for request in sent if client.send(request).status_code == 503]
        assert [client.send(request).status_code for request in failed] == [200, 200]


def test_inner_transport_of_the_other_library_is_rejected(shop):
    transport = Transport(shop.consumer, httpx.HTTPTransport())
    with httpx2.Client(transport=transport) as client, pytest.raises(TypeError, match=r"httpx2\.HTTPTransport"):
        client.get(API)


def test_max_retries_moves_to_another_provider(shop):
    busy, up, _ = shop.provider(), shop.provider(), shop.provider(listening=False)
    busy.status = 503
    retry = Retry(1, status_forcelist=[503], allowed_methods=["POST"])
    with ServiceSession(shop.consumer, max_retries=retry, lookup_timeout=0) as session:
        assert [session.post(API, data=io.BytesIO(b"body")).status_code for _ in range(4)] == [200] * 4
        assert {request.body for request in busy.received + up.received} == {b"body"}
        assert {session.get(API).status_code for _ in range(4)} == {200, 503}
        up.status = 503
        with pytest.raises(requests.exceptions.RetryError):
            session.post(API)
        with pytest.raises(requests.ConnectionError):
            session.post(f"{API}/crash")
    assert [server.received[-1].path for server in (busy, up)] == ["/crash", "/crash"]


def test_burst_of_first_requests_builds_one_inner_transport(shop, monkeypatch):
    """Each would load the CA bundle."""
    shop.provider()
    built = []
    build = httpx.HTTPTransport
    together = threading.Barrier(4)

    def get(client):
        together.wait(DEADLINE)
        return client.get(API, timeout=DEADLINE).status_code

    monkeypatch.setattr(httpx, "HTTPTransport", lambda: built.append(1) or build())
    with httpx.Client(transport=Transport(shop.consumer)) as client, ThreadPoolExecutor(4) as threads:
        assert set(threads.map(get, [client] * 4)) == {200}
    assert len(built) == 1


@pytest.mark.parametrize(
    "duplicate", [copy.deepcopy, lambda it: pickle.loads(pickle.dumps(it))], ids=["copy", "pickle"]
)
def test_unused_httpx_transport_can_be_duplicated(shop, duplicate):
    async def get_async():
        async with httpx.AsyncClient(transport=duplicate(AsyncTransport(shop.consumer))) as client:
            await client.get(API)

    provider = shop.provider()
    with httpx.Client(transport=duplicate(Transport(shop.consumer))) as client:
        client.get(API)
    asyncio.run(get_async())
    assert len(provider.received) == 2
