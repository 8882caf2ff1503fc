"""`ElectedConsumer` against a real RabbitMQ whose certificate names only `localhost`."""

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kombu import Queue

from politics.integrations import amqp, health
from politics.integrations.amqp import ElectedConsumer
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.servers.rabbitmq import RabbitMQ
from tests.support.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("rabbitmq-tls")]  # these tests share one server

WAY_OUT = "?ssl_check_hostname=false"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certificates")
    make_certificates(folder, "DNS:localhost")
    return folder


@pytest.fixture(scope="module")
def server(certificates: Path) -> Iterator[RabbitMQ]:
    with RabbitMQ(certificates) as server:
        yield server


def publish(server: RabbitMQ, queue: str, *bodies: str) -> None:
    with server.connection() as connection:
        Queue(queue)(connection.default_channel).declare()
        for body in bodies:
            connection.Producer().publish(body, routing_key=queue)


def test_certificate_of_another_host_is_refused_until_the_check_is_off(
    server: RabbitMQ,
    certificates: Path,
    old_store: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", f"{certificates}/ca.pem")
    monkeypatch.setattr(health, "TOLERATED_OUTAGE_SECONDS", 0.0)
    publish(server, "refused", "a")
    url = f"amqps://127.0.0.1:{server.tls_port}//"
    seen = list[str]()

    def work(message: Any, _term: object) -> None:
        seen.append(message.payload)

    with ElectedConsumer(url, "refused", work, store=old_store):
        until(lambda: WAY_OUT in caplog.text)
        until(lambda: WAY_OUT in politics("status", "refused", "--check", "--store", old_store).said)
        assert politics("status", "refused", "--check", "--store", old_store).status != 0
    assert not seen
    with ElectedConsumer(url + WAY_OUT, "refused", work, store=old_store):
        until(lambda: seen)


def test_consumer_and_dead_letters_fail_over_to_the_host_that_the_certificate_names(
    server: RabbitMQ, certificates: Path, old_store: str, caplog: pytest.LogCaptureFixture
) -> None:
    publish(server, "accepted", "bad", "good")
    urls = [
        f"amqps://{host}:{server.tls_port}//?ssl_ca_certs={certificates}/ca.pem" for host in ("127.0.0.1", "localhost")
    ]
    seen = list[str]()

    def work(message: Any, _term: object) -> None:
        if message.payload == "bad":
            raise ValueError("cannot ship")
        seen.append(message.payload)

    with ElectedConsumer(";".join(urls), "accepted", work, attempts=1, store=old_store):
        until(lambda: seen)
    refusals = [message for message in caplog.messages if WAY_OUT in message]
    assert any("accepted.failed" in message for message in refusals)
    assert any("accepted.failed" not in message for message in refusals)
    with server.connection() as connection:
        assert connection.default_channel.queue_delete("accepted.failed") == 1


def test_virtual_host_that_may_be_a_password_is_removed_from_the_brokers_error(
    server: RabbitMQ, old_store: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(health, "TOLERATED_OUTAGE_SECONDS", 0.0)
    monkeypatch.setattr(amqp, "MAX_OUTAGE_SECONDS", 0.0)
    caplog.set_level(logging.INFO, "politics")
    url = f"amqp://localhost:{server.port}/Zk9xQw7e@prod"
    with ElectedConsumer(url, "hidden", print, store=old_store, lease_ttl=1):
        until(lambda: "NOT_ALLOWED" in caplog.text and "resigning" in caplog.text)
        status = politics("status", "hidden", "--json", "--store", old_store).said
    assert "vhost" in status
    assert "Zk9x" not in caplog.text + status
