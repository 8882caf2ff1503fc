"""Stores that another package provides through an entry point."""

import importlib.metadata
import pickle

import pytest

from discovery.addresses import store_hosts
from election import BadStoreURL, Register, StoreUnavailable, open_register
from election.origins import origin_of
from election.register import Swap
from election.stores.descriptions import address_of, public_url
from politics.peers.peer import Peer, have_one_url, safe_url
from tests.support.forks import in_fork
from tests.support.plugin_store import ENTRY_POINTS, Minimal, install


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch):
    install(tmp_path, "acme", ENTRY_POINTS | {"redis+acme": ENTRY_POINTS["acme-2"]})
    install(tmp_path, "faulty", {"broken": "absent_module:connect", "removing": ENTRY_POINTS["complete"]})
    monkeypatch.syspath_prepend(tmp_path)


@pytest.fixture
def url(tmp_path):
    return f"acme-2://me:hush@localhost{tmp_path}/cells"


@pytest.mark.parametrize(
    ("written", "passed"),
    [
        ("ACME-2://[::1],[::2]/x?tls&a=%2b", "ACME-2://[::1],[::2]/x?tls&a=%2b"),
        ("acme-2://a?prefix=p", "acme-2://a"),
        ("acme-2://a?prefix=p#b", "acme-2://a#b"),
        ("acme-2://a?key_prefix=k&prefix=p&tls", "acme-2://a?key_prefix=k&tls"),
        ("redis+acme://a?db=1&db=2", "redis+acme://a?db=1&db=2"),
    ],
)
def test_plugin_gets_the_url_as_written_without_the_prefix(monkeypatch, written, passed):
    received = []
    monkeypatch.setattr(Minimal, "__init__", lambda _self, url: received.append(url))
    open_register(written)
    assert received == [passed]


def test_built_in_scheme_reads_no_entry_point(monkeypatch):
    monkeypatch.delattr(importlib.metadata, "entry_points")
    assert open_register("memory://").read("unused") is None


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("removing://localhost", "acme .* and faulty"),
        ("broken://localhost", "faulty.*absent_module"),
        ("absent://me:hush/hush@localhost", "(?s)install.*acme-2://"),
        ("acme-2:hush", "start with"),
        ("acme-2://localhost?prefix=", "prefix must"),
        ("acme-2://localhost?prefix=a?sig=hush", "prefix must"),
        ("acme-2://localhost?prefix=a&***", "replace"),
    ],
)
def test_error_says_why_a_url_cannot_be_opened(url, words):
    with pytest.raises(BadStoreURL, match=words) as caught:
        open_register(url)
    assert "hush" not in str(caught.value)


@pytest.mark.parametrize("method", ["read", "swap"])
def test_missing_method_is_named(monkeypatch, url, method):
    monkeypatch.delattr(Minimal, method)
    with pytest.raises(BadStoreURL, match=rf"define {method}"):
        open_register(url)


@pytest.mark.parametrize("kind", [ValueError, KeyError])
def test_error_of_connect_loses_its_secrets(monkeypatch, url, kind):
    def reject(_self, url):
        raise kind(f"no bucket in {url}")

    monkeypatch.setattr(Minimal, "__init__", reject)
    with pytest.raises(BadStoreURL, match="no bucket") as caught:
        open_register(url)
    assert "hush" not in str(caught.value)
    assert caught.value.__context__ is None


@pytest.mark.parametrize(("user", "reason", "permanent"), [("me", "no route", False), ("stranger", "refused", True)])
def test_drivers_error_becomes_store_unavailable(tmp_path, user, reason, permanent):
    with pytest.raises(StoreUnavailable, match=reason) as caught:
        open_register(f"acme-2://{user}:hush@localhost{tmp_path}/absent/cells").read("a")
    assert caught.value.permanent is permanent
    assert "hush" not in str(caught.value)
    assert caught.value.__context__ is None


def test_swaps_before_a_drivers_error_keep_their_results(url):
    register = open_register(url)
    first, *rest = register.swap_many([Swap("a", b"", None), Swap("b", b"", object()), Swap("c", b"", None)])
    assert first == register.version("a")
    assert [type(answer) for answer in rest] == [StoreUnavailable] * 2


@pytest.mark.parametrize("batches", [False, True])
def test_false_is_not_taken_for_a_version(monkeypatch, url, batches):
    monkeypatch.setattr(Minimal, "swap", lambda *_: False)
    if batches:
        monkeypatch.setattr(Minimal, "swap_many", lambda self, swaps: Register.swap_many(self, swaps))
    (answer,) = open_register(url).swap_many([Swap("a", b"", None)])
    assert answer.permanent


def test_watch_and_close_never_raise(monkeypatch, url):
    monkeypatch.setattr(Minimal, "watch", lambda *_: 1 / 0)
    monkeypatch.setattr(Minimal, "close", lambda *_: 1 / 0)
    register = open_register(url)
    assert register.watch("a", lambda: None) is None
    register.close()


def test_fork_and_pickle_open_the_store_again(url):
    register = open_register(f"{url}?prefix=staging")
    version = register.swap("a", b"", None)
    assert in_fork(lambda: register.version("a") == version)
    assert pickle.loads(pickle.dumps(register)).version("a") == version


def test_names_are_the_leases_of_one_prefix(tmp_path):
    plain = open_register(f"complete://{tmp_path}/cells")
    staging = open_register(f"complete://{tmp_path}/cells?prefix=staging")
    plain.identity()
    plain.swap("a", b"", None)
    version = staging.swap("b", b"", None)
    assert (plain.names(), staging.names()) == (["a"], ["b"])
    assert staging.remove([("b", version)]) == 1
    assert staging.names() == []


def test_announced_url_has_no_secret():
    register = open_register("acme-2://hush@localhost/shop?db=hush&prefix=staging")
    assert safe_url(public_url(register)) == "acme-2://localhost/shop?prefix=staging&***"
    assert store_hosts(address_of(register)) == ["localhost"]
    assert public_url(open_register("acme-2://localhost/shop?user=hush@hush")) == ""


def test_urls_that_differ_in_an_option_are_two_stores(url):
    one = open_register(f"{url}?table=one")
    two = open_register(f"{url}?table=two")
    assert one.identity() != two.identity()
    assert origin_of(one).public_url != origin_of(two).public_url  # it names the marks of fast failover
    peers = [Peer("mailer", "id", "web1", 1, store.identity(), store_url=public_url(store)) for store in (one, two)]
    assert not have_one_url(peers)


def test_url_that_was_pasted_from_a_message_is_refused(url):
    with pytest.raises(BadStoreURL, match="real password"):
        open_register(address_of(open_register(url)))


def test_plugin_opens_if_its_metadata_was_stripped(url, tmp_path):
    (tmp_path / "acme-1.0.dist-info" / "METADATA").unlink()
    assert open_register(url).read("unused") is None
