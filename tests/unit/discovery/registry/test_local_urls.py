"""Which registered URLs mean "this machine", and what other hosts make of them."""

import pytest

from discovery.registry.local_urls import local_url
from discovery.registry.offer import Offer, Service, parse
from discovery.registry.url import printable_url

HOSTS = ("2001:db8::7", "192.0.2.7")


def offer(url, **fields):
    return Offer("service-1", Service("shop", "Api", url, ""), "remote://[2001:db8::7]:1/id", hosts=HOSTS, **fields)


@pytest.mark.parametrize(
    ("url", "seen"),
    [
        ("http://LocalHost./a?b=localhost", "http://192.0.2.7/a?b=localhost"),
        ("http://user:p@ss@api.localhost:81", "http://user:p@ss@192.0.2.7:81"),
        ("127.1:5555", "192.0.2.7:5555"),
        ("localhost", "192.0.2.7"),
        ("tcp://*:5555", "tcp://192.0.2.7:5555"),
        ("https://0.0.0.0", "https://192.0.2.7"),
        ("http://[::]:80/", "http://[2001:db8::7]:80/"),
        ("http://[::ffff:127.0.0.1]", "http://[2001:db8::7]"),
        ("jdbc:postgresql://127.0.1.1/shop", "jdbc:postgresql://192.0.2.7/shop"),
        ("remote://127.0.0.1:9/other", "remote://192.0.2.7:9/other"),
    ],
)
def test_other_hosts_get_the_providers_address(url, seen):
    announced = offer(url, scope="network", loopback_id="a")
    properties = announced.properties(b"key", 0)
    assert announced.from_another_host(HOSTS).service.url == seen
    assert parse(announced.name, properties, b"key", 0) == announced


@pytest.mark.parametrize(
    "url", ["0", "/dev/ttyUSB0", "unix:///run/a", "http://localhost.example.com", "http://localhost@example.com/", ""]
)
def test_other_urls_are_not_local(url):
    assert local_url(url) is None


@pytest.mark.parametrize(
    ("url", "scope", "hosts"),
    [
        ("http://localhost", "host", HOSTS),
        ("https://localhost", None, HOSTS),
        ("mongodb://db.example.com:1,localhost:2", None, HOSTS),
        ("http://0.0.0.0", None, ["127.0.0.1"]),
    ],
)
def test_url_that_cannot_be_resolved_is_out_of_reach(url, scope, hosts):
    seen = offer(url, scope=scope).from_another_host(hosts)
    assert seen.out_of_reach
    assert "loopback" in seen.unhealthy


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("http://admin:p@ss@example.com:81/a", "http://admin:***@example.com:81/a"),
        ("admin:secret@example.com:81", "admin:***@example.com:81"),
        ("redis://:secret@example.com", "redis://:***@example.com"),
        ("http://example.com/?token=secret", "http://example.com/?token=***"),
        ("http://example.com/?key=secret&page=1&sig=secret", "http://example.com/?key=***&page=1&sig=***"),
        ("redis://example.com/0?key=orders", "redis://example.com/0?key=orders"),
        ("http://example.com:81/@me?page=1", "http://example.com:81/@me?page=1"),
        ("ssh://git@example.com:22", "ssh://git@example.com:22"),
    ],
)
def test_printable_url_hides_only_passwords(url, shown):
    assert printable_url(url) == shown
