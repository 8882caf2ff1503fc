"""No secret of a plugin's URL reaches a message."""

import pytest

from election import BadStoreURL, open_register
from election.stores.default_store import choose_store
from election.stores.urls.plugin_urls import shown_url, without_login, without_secrets
from politics.jobs.databases.database import Database

SHOWN = {
    "acme://a:1,[::1]:2/shop?prefix=staging": "acme://a:1,[::1]:2/shop?prefix=staging",
    "acme-2://hush@localhost/shop": "acme-2://***@localhost/shop",
    "s3://hush:hush@bucket?db=hush&prefix=staging&hush": "s3://***@bucket?prefix=staging&***",
    "redis+cluster://localhost?sig=hush": "redis+cluster://localhost?***",
    "acme://localhost/shop#hush": "acme://localhost/shop?***",
    "acme://localhost;sig=hush": "acme://localhost?***",
    "acme://localhost,password=hush": "acme://localhost,password=***",
    "acme://localhost?prefix=staging?sig=hush": "acme://localhost?prefix=***",
    "acme://hush:hush/hush@hush@localhost": "acme://***@localhost",
    "acme://hush:hush?hush@localhost": "acme://***?***",
    "acme://localhost?user=hush@hush": "acme://***?***",
    "acme:/localhost?sig=hush": "acme:/localhost?***",
    "etcd3://hush@localhost/shop # comment": "etcd3://***@localhost/shop ?***",
}


@pytest.mark.parametrize(("url", "shown"), SHOWN.items())
def test_only_the_location_and_the_prefix_are_shown(url, shown):
    assert shown_url(url) == shown


def test_built_in_url_keeps_its_user_and_options():
    assert shown_url("valkey://me:hush@localhost?timeout=1") == "valkey://me:***@localhost?timeout=1"


@pytest.mark.parametrize(
    "use",
    [
        pytest.param(open_register, id="missing package"),
        pytest.param(lambda url: choose_store(url, ["localhost"]), id="with servers"),
        pytest.param(lambda url: choose_store(url.encode()), id="bytes"),
        pytest.param(Database, id="job queue"),
    ],
)
def test_rejected_url_shows_no_secret(use, caplog):
    for url in SHOWN:
        with pytest.raises(BadStoreURL) as caught:
            use(url)
        assert "hush" not in str(caught.value) + caplog.text


@pytest.mark.parametrize(
    ("url", "message", "shown"),
    [
        ("acme://localhost?sig=a", "GET acme://localhost?sig=a failed", "GET acme://localhost?*** failed"),
        ("acme://localhost?sig=a%2Bb", "signed a+b, sent a%2bb", "signed ***, sent ***"),
        ("acme://localhost?sig=a+b=", "GET /?sig=a%2Bb%3D", "GET /?sig=***"),
        ("acme://localhost?auth=TOKEN:hush", "bad 'hush'", "bad '***'"),
        ("acme://localhost?hush", "unknown option hush.", "unknown option ***."),
        ("acme://LongToken@localhost", "no user_longtoken", "no user_***"),
        ("acme://me:hu/sh@localhost", "'hu' is no port", "'***' is no port"),
        ("acme://me:hu%5Csh@localhost", r"bad 'hu\\sh'", "bad '***'"),
        ("acme://127.0.0.1?w=1&empty=", "127.0.0.1: error 111", "127.0.0.1: error 111"),
        ("acme://localhost", "timed out", "timed out"),
    ],
)
def test_drivers_message_keeps_all_but_the_secrets(url, message, shown):
    assert without_secrets(message, url) == shown


def test_identity_that_quotes_the_login_hides_it():
    url = "acme://shop:hush@localhost/db?table=leases"
    assert without_login("shop:hush@localhost/db/leases", url) == "***@localhost/db/leases"
    assert without_login(url, url) == "acme://***@localhost/db?***"
