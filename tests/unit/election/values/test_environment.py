"""Quotes and spaces that an env file leaves in a variable are ignored or named, and huge values are refused."""

from collections.abc import Callable
from pathlib import Path

import pytest

from discovery.registry.protection import Protection
from discovery.remote import Server
from discovery.remote.access.shared_key import SharedKey, configured_key
from election import BadPolicy, BadStoreURL, open_register
from election.stores.descriptions import public_url
from election.stores.urls.parsing import trim_url
from election.values.durations import to_seconds
from politics.jobs.databases.database import Database
from politics.settings import find_store, heartbeat, interfaces
from politics.worker.cron.schedule import cron_schedule

KEY = "0123456789abcdef" * 2
each_form = pytest.mark.parametrize("form", ['"{}"', "'{}'", "{}  ", " {}", '"{}" \r', "{}\r"])


@each_form
def test_plain_settings_keep_their_value(form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_HEARTBEAT", form.format("2s"))
    monkeypatch.setenv("POLITICS_SHARED_KEY", KEY)
    monkeypatch.setenv("POLITICS_SHARED_KEY_MODE", form.format("optional"))
    monkeypatch.setenv("POLITICS_SHARED_KEY_FALLBACKS", form.format(""))
    monkeypatch.setenv("POLITICS_INTERFACES", form.format("127.0.0.1, lo"))
    monkeypatch.setenv("POLITICS_ADVERTISE", form.format("localhost:7000"))
    assert interfaces() == ["127.0.0.1", "lo"]
    assert Server()._advertise == "localhost"
    assert heartbeat() == 2
    assert configured_key(None) == SharedKey(KEY, required=False)


@pytest.mark.parametrize("mode", ["", '""', " "])
def test_empty_mode_requires_the_key(mode: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_SHARED_KEY", KEY)
    monkeypatch.setenv("POLITICS_SHARED_KEY_MODE", mode)
    assert configured_key(None) == SharedKey(KEY, required=True)


@each_form
def test_urls_select_the_same_store(form: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    databases = [f"sqlite:///{tmp_path}/app.db", "postgresql://localhost/shop", "mysql://localhost/shop"]
    for url in [*databases, "redis://localhost/1", "memcached://localhost?prefix=a", "etcd://localhost"]:
        monkeypatch.setenv("POLITICS_STORE", form.format(url))
        assert public_url(find_store()) == url
    for url in databases:
        assert Database(form.format(url))._unredacted_url == url


@pytest.mark.parametrize("url", ["sqlite:///{folder}/app.db ", "etcd://localhost/shop ", "zookeeper://localhost/shop "])
def test_final_space_is_refused_where_data_may_exist(url: str, tmp_path: Path) -> None:
    (tmp_path / "app.db ").touch()
    with pytest.raises(BadStoreURL, match="space"):
        open_register(url.format(folder=tmp_path))


@pytest.mark.parametrize("comment", [" # production", "\t#production", "  # see https://wiki.example.com/?page=1"])
@pytest.mark.parametrize("url", ["sqlite:///{folder}/app.db", "etcd://localhost/shop", "zookeeper://localhost/shop"])
def test_comment_that_would_enter_a_name_is_refused(url: str, comment: str, tmp_path: Path) -> None:
    with pytest.raises(BadStoreURL, match="ends in a comment"):
        open_register(url.format(folder=tmp_path) + comment)


@pytest.mark.parametrize(
    "url",
    [
        "sqlite:////srv/Shop #2/leases.db",
        "sqlite:///leases #2.db",
        "sqlite:///leases#2",
        "etcd://localhost # same/store",
        "zookeeper://localhost/shop?timeout=2 # same store",
        "postgresql://app:pass # word@localhost/shop",
    ],
)
def test_hash_that_selects_no_other_store_is_accepted(url: str) -> None:
    assert trim_url(url) == url


def test_empty_secret_leaves_signing_to_the_shared_key(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("POLITICS_SHARED_KEY", KEY)
    monkeypatch.setenv("POLITICS_SECRET", "")
    protection = Protection(None, None, None, None)
    assert protection.signing_key() == KEY.encode()
    assert KEY.encode() in protection.required_signature
    assert "POLITICS_SECRET" not in caplog.text


@pytest.mark.parametrize(
    ("name", "value", "keyword"),
    [
        ("POLITICS_SHARED_KEY", f'"{KEY}"', "quotes"),
        ("POLITICS_SHARED_KEY", f"{KEY} ", "spaces"),
        ("POLITICS_SECRET", f"'{KEY}'", "quotes"),
        ("POLITICS_SECRET", f"{KEY} \r", "spaces"),
        ("POLITICS_SHARED_KEY_FALLBACKS", f'"{KEY},{KEY}"', "quotes"),
    ],
)
def test_secret_is_used_literally_with_a_warning(
    name: str, value: str, keyword: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("POLITICS_SHARED_KEY", f"{KEY}\n")
    monkeypatch.setenv(name, value)
    assert set(value.encode().split(b",")) <= set(Protection(None, None, None, None).accepted_keys)
    (warning,) = [message for message in caplog.messages if "$POLITICS_S" in message]
    assert name in warning
    assert keyword in warning
    assert KEY not in caplog.text


OVERSIZED: dict[str, Callable[[str], object]] = {
    "store": lambda text: open_register(f"memcached://{text}"),
    "servers": lambda text: find_store(servers=[text]),
    "jobs": lambda text: Database(f"postgresql://localhost/{text}"),
    "schedule": lambda text: cron_schedule(f"{text}1 * * * *", "UTC"),
    "schedules": lambda text: cron_schedule(["0 3 * * *"] * len(text), "UTC"),
    "timezone": lambda text: cron_schedule("@daily", text),
    "duration": lambda text: to_seconds(text, "time_limit"),
}


@pytest.mark.parametrize("setting", OVERSIZED)
def test_oversized_setting_is_refused_without_being_quoted(setting: str) -> None:
    with pytest.raises((BadPolicy, BadStoreURL), match="too long") as caught:
        OVERSIZED[setting]("1," * 10_000)
    assert "1,1" not in str(caught.value)
