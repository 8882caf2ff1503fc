"""What an `ElectedConsumer` makes of its broker's URL: the TLS handshake, and the text that it shows."""

import contextlib
import pickle
import socket
import ssl
import subprocess
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from election import BadPolicy
from politics.integrations.amqp import ElectedConsumer
from politics.integrations.rabbitmq.url import PASSWORD_HINT, TLS_OPTIONS
from tests.support.certificates import make_certificates
from tests.support.logs import logs_warning
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.slow

SECRET = "zk9xqw7e"  # in lower case, like a host name that kombu has parsed
LOGIN, REFUSAL, CLEAR_TEXT = "login", "refusal", "clear text"


class Listener:
    """A server that takes each connection as far as the AMQP greeting."""

    def __init__(self, sock: socket.socket, certificates: Path) -> None:
        self._socket = sock
        self.port = sock.getsockname()[1]
        self.names = list[str | None]()
        """The server name in each handshake."""
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(certificates / "server.pem", certificates / "server.key")
        self.context.sni_callback = lambda _socket, name, _context: self.names.append(name)

    def outcomes(self, consumer: ElectedConsumer, count: int = 1) -> list[str]:
        """Run the consumer, and return how its first connections went."""
        with consumer, self._socket:
            return [self._accept() for _ in range(count)]

    def _accept(self) -> str:
        sock, _ = self._socket.accept()
        with sock:
            sock.settimeout(DEADLINE)
            if sock.recv(1, socket.MSG_PEEK) == b"A":
                return CLEAR_TEXT
            with contextlib.suppress(OSError), self.context.wrap_socket(sock, server_side=True) as secure:
                if secure.recv(4) == b"AMQP":
                    return LOGIN
        return REFUSAL


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certificates")
    make_certificates(folder, "DNS:mq.example.com,DNS:mq2.example.com,DNS:localhost")
    return folder


@pytest.fixture(autouse=True)
def _resolve_locally(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve the example hosts to this one, and no other name."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host: str, *arguments: Any) -> Any:
        if host != "127.0.0.1" and not host.rstrip(".").endswith(".example.com"):
            raise socket.gaierror("Name or service not known")
        return resolve("127.0.0.1", *arguments)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.fixture
def listener(certificates: Path) -> Iterator[Listener]:
    with socket.create_server(("127.0.0.1", 0)) as sock:
        sock.settimeout(DEADLINE)
        yield Listener(sock, certificates)


@pytest.fixture
def _trusted(certificates: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", f"{certificates}/ca.pem")


def consumer_of(broker: Any, store: str = "memory://") -> ElectedConsumer:
    return ElectedConsumer(broker, "orders", print, store=store)


@pytest.mark.usefixtures("_trusted")
@pytest.mark.parametrize(
    ("url", "outcome", "name"),
    [
        ("amqps://mq.example.com:{}", LOGIN, "mq.example.com"),
        ("amqps://MQ.example.com.:{}", LOGIN, "mq.example.com"),
        ("amqps://localhost:{}", LOGIN, "localhost"),
        ("amqps://:{}", LOGIN, "localhost"),
        ("amqp://mq.example.com:{}/?ssl=true", LOGIN, "mq.example.com"),
        ("amqps://other.example.com:{}", REFUSAL, "other.example.com"),
        ("amqps://127.0.0.1:{}", REFUSAL, None),
        ("amqp://other.example.com:{}?ssl=true", REFUSAL, "other.example.com"),
        ("pyamqp://other.example.com:{}?ssl=1", REFUSAL, "other.example.com"),
        ("amqps://other.example.com:{}?ssl_cert_reqs=optional", REFUSAL, "other.example.com"),
        ("amqps://other.example.com:{}?ssl_check_hostname=", REFUSAL, "other.example.com"),
        ("amqps://other.example.com:{}?ssl_check_hostname=false", LOGIN, None),
        ("amqps://other.example.com:{}?ssl_check_hostname=0", LOGIN, None),
        ("amqp://other.example.com:{}?ssl=true&ssl_check_hostname=False", LOGIN, None),
    ],
)
def test_host_name_is_sent_and_verified_on_every_connection(
    listener: Listener, url: str, outcome: str, name: str | None
) -> None:
    assert listener.outcomes(consumer_of(url.format(listener.port)), 2) == [outcome, outcome]
    assert listener.names == [name, name]


@pytest.mark.parametrize(
    ("options", "outcome"),
    [
        ("ssl=true", REFUSAL),
        ("ssl_check_hostname=false", REFUSAL),
        ("ssl_cert_reqs=CERT_REQUIRED", REFUSAL),
        ("ssl_ca_certs={}/ca.pem", LOGIN),
        ("ssl_cert_reqs=none", LOGIN),
        ("ssl_cert_reqs=CERT_NONE&ssl=true", LOGIN),
    ],
)
def test_private_ca_must_be_named(listener: Listener, certificates: Path, options: str, outcome: str) -> None:
    url = f"amqp://mq.example.com:{listener.port}?{options.format(certificates)}"
    assert listener.outcomes(consumer_of(url)) == [outcome]


@pytest.mark.usefixtures("_trusted")
def test_client_certificate_is_presented(listener: Listener, certificates: Path) -> None:
    listener.context.verify_mode = ssl.CERT_REQUIRED
    listener.context.load_verify_locations(certificates / "ca.pem")
    url = f"amqps://mq.example.com:{listener.port}"
    files = f"ssl_certfile={certificates}/server.pem&ssl_keyfile={certificates}/server.key"
    assert listener.outcomes(consumer_of(f"{url}?{files};{url}"), 2) == [LOGIN, REFUSAL]


@pytest.mark.usefixtures("_trusted")
@pytest.mark.parametrize(
    ("urls", "outcomes"),
    [
        ("amqps://mq.example.com:{0};amqps://other.example.com:{0};mq2.example.com", [LOGIN, REFUSAL, LOGIN]),
        ("amqps://other.example.com:{0}?ssl_check_hostname=false;amqps://other.example.com:{0}", [LOGIN, REFUSAL]),
        ("amqps://other.example.com:{0};amqps://other.example.com:{0}?ssl_check_hostname=false", [REFUSAL, LOGIN]),
        ("amqps://mq.example.com:{0}?ssl_cert_reqs=none;amqp://mq.example.com:{0}", [LOGIN, CLEAR_TEXT]),
        ("amqp://mq.example.com:{0};amqps://other.example.com:{0}", [CLEAR_TEXT, REFUSAL]),
        # kombu keeps TLS on for a bare host name, and after a first URL with `ssl=true`.
        ("amqp://mq.example.com:{0}?ssl_cert_reqs=none;other.example.com", [LOGIN, REFUSAL]),
        ("amqp://mq.example.com:{0}?ssl=true&ssl_cert_reqs=none;amqp://other.example.com:{0}", [LOGIN, REFUSAL]),
    ],
)
def test_each_url_in_a_list_has_its_own_name_and_options(listener: Listener, urls: str, outcomes: list[str]) -> None:
    consumer = consumer_of(urls.format(listener.port))
    assert listener.outcomes(consumer, 2 * len(outcomes)) == 2 * outcomes


@pytest.mark.usefixtures("_trusted")
def test_options_survive_pickling(listener: Listener, tmp_path: Path) -> None:
    url = f"amqps://other.example.com:{listener.port}"
    consumer = consumer_of([f"{url}?ssl_check_hostname=false", url], f"sqlite:///{tmp_path}/leases.db")
    assert listener.outcomes(pickle.loads(pickle.dumps(consumer)), 3) == [LOGIN, REFUSAL, LOGIN]


@pytest.mark.usefixtures("_trusted")
def test_refusal_is_logged_although_another_host_is_down(listener: Listener, caplog: pytest.LogCaptureFixture) -> None:
    listener.outcomes(consumer_of(f"amqps://unknown;amqps://other.example.com:{listener.port}"), 2)
    assert "?ssl_check_hostname=false" in caplog.text


@pytest.mark.parametrize(
    "urls",
    [
        "amqp://:{0}",
        "amqp://mq.example.com:{0};amqp://",
        " amqp://mq.example.com:{0} ; amqp://mq2.example.com:{0}\n",
    ],
)
def test_consumer_keeps_reconnecting_without_a_host_or_with_spaces(
    listener: Listener, caplog: pytest.LogCaptureFixture, urls: str
) -> None:
    assert listener.outcomes(consumer_of(urls.format(listener.port)), 3) == [CLEAR_TEXT] * 3
    assert "TypeError" not in caplog.text


@pytest.mark.usefixtures("_trusted")
@pytest.mark.parametrize(
    "join", ["; ".join, lambda urls: "; ".join(urls) + "; ", lambda urls: [f" {u} " for u in urls]]
)
def test_spaces_around_a_url_do_not_change_its_host(listener: Listener, join: Any) -> None:
    hosts = ["mq.example.com", "mq2.example.com"]
    listener.outcomes(consumer_of(join([f"amqps://{host}:{listener.port}" for host in hosts])), 4)
    assert listener.names == 2 * hosts


def test_expired_certificate_is_not_blamed_on_the_ca(
    listener: Listener, certificates: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    expired = tmp_path / "expired.pem"
    sign = "openssl x509 -req -in server.csr -CA ca.pem -CAkey ca.key -extfile names -set_serial 2 -days -1 -out"
    subprocess.run([*sign.split(), expired], cwd=certificates, check=True, capture_output=True, timeout=DEADLINE)
    listener.context.load_cert_chain(expired, certificates / "server.key")
    url = f"amqps://mq.example.com:{listener.port}?ssl_ca_certs={certificates}/ca.pem"
    assert listener.outcomes(consumer_of(url), 2) == [REFUSAL, REFUSAL]
    assert "renew" in caplog.text
    assert "private CA" not in caplog.text


@pytest.mark.parametrize("option", [f"{SECRET}=ca.pem", f"cacertfile={SECRET}", f"ssl_cert_reqs={SECRET}"])
def test_rejected_option_gets_the_supported_ones(option: str) -> None:
    with pytest.raises(BadPolicy, match=r"heartbeat.*required") as caught:
        consumer_of(f"amqps://mq.example.com/shop?{option}")
    assert all(name in str(caught.value) for name in TLS_OPTIONS)
    assert SECRET not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    ("options", "keyword"),
    [
        ("ssl_ca_cert=ca.pem", "unknown"),
        ("ssl_keyfile=client.key", "ssl_certfile"),
        ("ssl_cert_reqs=none&ssl_check_hostname=true", "conflicts"),
        ("ssl_cert_reqs=maybe", "options"),
    ],
)
def test_url_with_a_bad_option_is_reported_and_not_used(
    listener: Listener, caplog: pytest.LogCaptureFixture, options: str, keyword: str
) -> None:
    address = f"mq.example.com:{listener.port}"
    with logs_warning(caplog, keyword):
        consumer = consumer_of(f"amqp://{address};amqps://{address}?{options}")
    assert listener.outcomes(consumer, 2) == [CLEAR_TEXT, CLEAR_TEXT]


@pytest.mark.parametrize("password", [f"{SECRET}{mark}a" for mark in "/#?;"] + [f"?{SECRET}=a", f"[{SECRET}]"])
def test_rejected_url_is_not_quoted(password: str) -> None:
    with pytest.raises(BadPolicy, match="percent-encode") as caught:
        consumer_of(f"amqp://app:{password}@mq.example.com/shop")
    assert SECRET not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    "urls",
    [
        f"amqp://app:/{SECRET}@mq.example.com",
        f"amqp://app:48151#{SECRET}@mq.example.com",
        f"amqp://app:48151?{SECRET}@mq.example.com",
        f"amqp://app:48151;{SECRET}@mq.example.com",
        f"amqp://app:a@{SECRET}/a@mq.example.com",
        f"amqp://app:a@{SECRET};{SECRET};a@mq.example.com",
        f"amqp://app:48151/{SECRET}@mq.example.com;amqp://unknown",  # kombu keeps the port and the virtual host
        f"amqp://unknown;amqp://app:{SECRET}/a@mq.example.com",
        f"app:{SECRET}@unknown",
    ],
)
def test_accepted_url_shows_no_part_of_its_password(caplog: pytest.LogCaptureFixture, urls: str) -> None:
    shown = list[str]()

    def getaddrinfo(*_: object) -> Any:
        shown.append(repr(consumer))
        raise socket.gaierror(f"failure {len(shown)}")

    consumer = consumer_of(urls)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "getaddrinfo", getaddrinfo)
        patch.setattr("election.retries.LogThrottle.due", lambda *_: True)  # log each failure
        with consumer:
            until(lambda: "failure 3" in caplog.text)
    text = caplog.text + "".join(shown)
    assert PASSWORD_HINT in text
    assert SECRET not in text
    assert "48151" not in text


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("amqp://app:p@w@mq.example.com/shop", "'amqp://app:**@mq.example.com:5672/shop'"),
        ("amqp://app:pw@mq.example.com/team%40prod", "'amqp://app:**@mq.example.com:5672/team%40prod'"),
        ("amqp://mq.example.com:5672/team@prod", "'***@prod'"),
    ],
)
def test_repr_shows_what_cannot_be_a_password(url: str, shown: str) -> None:
    assert shown in repr(consumer_of(url))
