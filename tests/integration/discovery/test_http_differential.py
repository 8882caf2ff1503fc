"""The same requests give the same results through `distributed://` as through the provider's own URL."""

import contextlib
import copy
import json
import pickle
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import httpx
import httpx2
import pytest
import requests

from discovery import Registry
from discovery.http import Adapter, ServiceSession, Transport
from tests.support.certificates import make_certificates
from tests.support.waiting import DEADLINE

LOOPBACK = "127.0.0.1"
TOKEN = {"headers": {"Authorization": "Bearer t"}}
# Each step is a path with options. `{root}` is the registered path, and `{origin}` and `{elsewhere}` are servers.
SCENARIOS = {
    "query": [("/a%2Fb", {"params": {"q": "a b&c"}}), (";", {"params": {"q": "shoes"}})],
    "secure cookie": [("/", {"set": "a=1; Path=/; Secure; HttpOnly"}), ("/b/c", {}), ("/", {"set": "a=2"}), ("/", {})],
    "cookie paths": [
        ("/", {"set": "a=1; path={root}/orders"}),
        ("/", {"set": "b=2; Path={root}/"}),
        ("/orders/7", {"set": "c=3"}),
        ("/orders/8", {}),
        ("/other", {"set": "a=; Path={root}/orders; Max-Age=0"}),
        ("/orders/9", {}),
    ],
    "cookie domains": [("/", {"set": f"a=1; Domain={LOOPBACK}"}), ("/", {"set": "b=1; Domain=example.com"}), ("/", {})],
    "cookie on a redirect": [("/login", {"set": "a=1; Path=/; Secure", "to": "account"})],
    "basic authentication": [("/", {"auth": ("me", "pässword")}), ("/", {"auth": ("me", "x"), "to": "next"})],
    "redirects": [
        ("/a/b", {"to": location, **TOKEN})
        for location in ("../c?x=1#top", "{origin}{root}/a/", "{root}/", "{origin}/login?next=1", "{elsewhere}/a")
    ],
    "redirected body": [("/a", {"method": "POST", "json": [1], "to": "{origin}{root}/b"})],
    "cookie outside the service": [("/", {"set": "a=1; Path=/login", "to": "/login"}), ("/", {})],
}


class Echo(BaseHTTPRequestHandler):
    """Reports the request. On the first hop, the headers `Set` and `To` ask for a cookie and a redirect."""

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        seen = {name: self.headers[name] for name in ("Host", "Authorization", "Proxy-Authorization")}
        cookies = sorted(self.headers.get("Cookie", "").split("; "))
        url = urlsplit(self.path)
        report = json.dumps([self.command, url.path, parse_qsl(url.query), seen, cookies, body]).encode()
        is_first_hop = url.path.endswith(self.headers.get("First", ""))
        self.send_response(307 if is_first_hop and self.headers["To"] else 200)
        for asked, name in (("To", "Location"), ("Set", "Set-Cookie")):
            if is_first_hop and self.headers[asked]:
                self.send_header(name, self.headers[asked])
        self.send_header("Content-Length", str(len(report)))
        self.end_headers()
        self.wfile.write(report)

    def do_POST(self):
        self.do_GET()

    def log_message(self, *args):
        pass


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Yield a registry, its providers' URLs by service name, another server's URL, and the CA."""
    folder = tmp_path_factory.mktemp("tls")
    make_certificates(folder, strict=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem", folder / "server.key")
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(ThreadingHTTPServer((LOOPBACK, 0), Echo)) for _ in range(3)]
        servers[1].socket = context.wrap_socket(servers[1].socket, server_side=True)
        for server in servers:
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
        plain, tls, other = (f"{LOOPBACK}:{server.server_port}" for server in servers)
        urls = {"Plain": f"http://{plain}", "Tls": f"https://{tls}/v1"}
        registry = stack.enter_context(Registry("shop", interfaces=[LOOPBACK], store="memory://"))
        for name, url in urls.items():
            registry.register(name, url=url, shared=True, metadata={"version": "2"})
        yield registry, urls, f"http://{other}", str(folder / "ca.pem")


def make_client(kind, registry, ca, **options):
    if library := {"httpx": httpx, "httpx2": httpx2}.get(kind):
        context = ssl.create_default_context(cafile=ca)
        transport = Transport(registry, library.HTTPTransport(verify=context), **options)
        return library.Client(transport=transport, follow_redirects=True)
    session = ServiceSession(registry, **options)
    session.verify, session.trust_env = ca, False
    return session


def run(client, base, steps, places, copier=None):
    results = []
    with contextlib.ExitStack() as stack:
        for path, step in steps:
            client = stack.enter_context(copier(client)) if copier else client
            options = {"method": "GET"} | step
            path = path if base.startswith("distributed") else path.removeprefix(";")
            asked = {name: options.pop(name).format(**places) for name in ("set", "to") if name in options}
            options["headers"] = options.get("headers", {}) | asked | {"First": path.strip(";")}
            response = client.request(url=base + path, timeout=DEADLINE, **options)
            results.append(
                (response.status_code, len(response.history), response.json(), sorted(response.cookies.keys()))
            )
    return results


COPIERS = {"copied": copy.copy, "deep-copied": copy.deepcopy, "pickled": lambda it: pickle.loads(pickle.dumps(it))}


@pytest.mark.parametrize("service", ["Plain", "Tls"])
@pytest.mark.parametrize("kind", ["httpx", "httpx2", "requests", *COPIERS])
def test_distributed_url_behaves_like_the_providers_own(site, kind, service):
    registry, urls, elsewhere, ca = site
    url = urlsplit(urls[service])
    places = {"root": url.path, "origin": f"{url.scheme}://{LOOPBACK}:{url.port}", "elsewhere": elsewhere}
    for name, steps in SCENARIOS.items():
        results = []
        for base in (urls[service], f"distributed://shop/{service}"):
            with make_client(kind, registry, ca) as client:
                results.append(run(client, base, steps, places, COPIERS.get(kind)))
        assert results[1] == results[0], name
        assert {status for status, *_ in results[0]} == {200}


@pytest.mark.parametrize("kind", ["httpx", "httpx2", "requests"])
def test_proxy_and_its_password_are_not_used_for_providers(site, kind, monkeypatch):
    registry, urls, proxy, _ = site
    for name in ("no_proxy", "NO_PROXY", "http_proxy", "HTTP_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("all_proxy", proxy.replace("//", "//me:secret@"))
    library = {"httpx": httpx, "httpx2": httpx2}.get(kind)
    mounts = {"distributed://": Transport(registry)}
    with library.Client(mounts=mounts, follow_redirects=True) if library else ServiceSession(registry) as client:
        assert client.get(urls["Plain"]).json()[3]["Proxy-Authorization"]
        response = client.get("distributed://shop/Plain/a", headers={"First": "/a", "To": "/b"})
    assert (response.json()[1], response.json()[3]["Proxy-Authorization"]) == ("/b", None)


@pytest.mark.parametrize("kind", ["httpx", "requests"])
def test_secure_cookie_is_withheld_from_a_plain_provider_of_the_same_app(site, kind):
    with make_client(kind, site[0], site[3], share_cookies=True) as client:
        for cookie in ("session=1; Path=/; Secure", "theme=dark; Path=/"):
            client.get("distributed://shop/Tls/", headers={"Set": cookie})
        assert client.get("distributed://shop/Tls/").json()[4] == ["session=1", "theme=dark"]
        assert client.get("distributed://shop/Plain/").json()[4] == ["theme=dark"]


@pytest.mark.parametrize("kind", ["httpx", "requests"])
def test_filter_survives_cookies_and_redirects(site, kind):
    with make_client(kind, site[0], site[3]) as client:
        headers = {"First": "/a", "Set": "a=1; Path=/login", "To": "/login"}
        response = client.get("distributed://shop/Tls;version=2/a", headers=headers)
    assert (response.json()[1], response.json()[4]) == ("/login", ["a=1"])
    assert ";version=2/" in str(response.url)


@pytest.mark.parametrize("kind", ["httpx", "httpx2", "requests"])
@pytest.mark.parametrize("attributes", ["; Path=/", ""])
@pytest.mark.parametrize("login", ["", "/login", ";version=2/login", "%2F/login"])
def test_cookie_reaches_every_url_of_its_own_service_and_no_other(site, kind, attributes, login):
    def cookies_at(service):
        pages = ["", "/a/b", ";version=2/a", "?version=2", "%2F/v1/a"]
        return {tuple(client.get(f"distributed://shop/{service}{page}").json()[4]) for page in pages}

    with make_client(kind, site[0], site[3]) as client:
        client.get(f"distributed://shop/Plain{login}", headers={"Set": f"session=plain{attributes}"})
        assert client.cookies["session"] == "plain"
        assert (cookies_at("Plain"), cookies_at("Tls")) == ({("session=plain",)}, {("",)})

        client.get(f"distributed://shop/Tls{login}", headers={"Set": f"session=tls; Secure{attributes}"})
        assert (cookies_at("Plain"), cookies_at("Tls")) == ({("session=plain",)}, {("session=tls",)})

        client.get(f"distributed://shop/Tls{login}", headers={"Set": f"session=; Max-Age=0{attributes}"})
        assert (cookies_at("Plain"), cookies_at("Tls")) == ({("session=plain",)}, {("",)})

        client.cookies.clear()
        assert cookies_at("Plain") == {("",)}


@pytest.mark.parametrize("entry", ["machine shop", "default"])
def test_netrc_gives_a_service_no_login_even_after_a_redirect(site, entry, tmp_path, monkeypatch):
    def received(url="distributed://shop/Plain/a", headers=None, **options):
        headers = {"First": "/a", "To": "/b"} | (headers or {})
        return session.get(url, headers=headers, timeout=DEADLINE, **options).json()[3]["Authorization"]

    (tmp_path / "netrc").write_text(f"{entry} login upload password example")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    with ServiceSession(site[0]) as session:
        assert received() is None
        assert received(**TOKEN) == "Bearer t"
        assert received(auth=("me", "x")) == received("distributed://me:x@shop/Plain/a") == "Basic bWU6eA=="


def test_adapter_refuses_a_plain_session_but_not_a_subclass(site):
    class Session(ServiceSession):
        pass

    with requests.Session() as plain, Session(site[0]) as subclass:
        for session in (plain, subclass):
            session.mount("distributed://", Adapter(site[0]))
        assert subclass.get("distributed://shop/Plain/a", params={"id": 7}).json()[2] == [["id", "7"]]
        with pytest.raises(TypeError, match="ServiceSession"):
            plain.get("distributed://shop/Plain/a", params={"id": 7})


def test_session_from_another_process_names_the_fix():
    with Registry(store="memory://", interfaces=[LOOPBACK]) as registry, ServiceSession(registry) as session:
        key = session.get_adapter("distributed://")._balancer._finder_key.encode()
        from_another_process = pickle.dumps(session).replace(key, key[::-1])
    with pickle.loads(from_another_process) as session, pytest.raises(requests.ConnectionError, match="unpickled"):
        session.get("distributed://shop/Api/")
