"""The URL of an application's own client works as a store and as a job database."""

import pickle
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from psycopg.conninfo import conninfo_to_dict

from election import BadStoreURL, open_register
from election.stores import ADAPTERS, address_of, is_network_store, public_url
from election.stores.application_urls import with_own_options
from politics.jobs import Queue
from politics.jobs.database import Database


def libpq_settings(url: str) -> list[dict[str, Any]]:
    """Return what a store, and what a job queue, passes to libpq."""
    register: Any = open_register(url)
    database: Any = Database(url)
    return [register._settings, conninfo_to_dict(database._connections._conninfo)]


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("postgresql+pg8000://app@localhost/shop", {"dbname": "shop"}),
        ("postgis://app@localhost/shop?CONN_MAX_AGE=60", {"dbname": "shop"}),
        ("postgresql+asyncpg://localhost/shop?ssl=require", {"sslmode": "require"}),
        ("postgresql+asyncpg://localhost/shop?ssl=verify-full&sslmode=verify-full", {"sslmode": "verify-full"}),
        ("postgresql://localhost/shop?ssl=true", {"sslmode": "require"}),
        ("postgresql://localhost/shop?ssl=True", {"sslmode": "require"}),
        ("postgres://localhost/shop?pgbouncer=true&sslmode=require&connection_limit=1", {"sslmode": "require"}),
        ("postgresql://localhost/shop?schema=Tenant", {"options": '-csearch_path="Tenant"'}),
        ("postgresql://localhost/shop?options=-c%20search_path%3Da", {"options": "-c search_path=a"}),
        ("postgresql://app@/shop?host=a:1&host=b:2", {"host": "a,b", "port": "1,2"}),
        ("postgresql://app:a+b@localhost/shop", {"password": "a+b"}),
        ("postgresql://localhost/shop?password=a+b%2Bc%20d&pool_timeout=5", {"password": "a+b+c d"}),
    ],
)
def test_postgresql_url_reaches_libpq_with_its_meaning(url: str, expected: dict[str, str]) -> None:
    for settings in libpq_settings(url):
        assert {name: settings.get(name) for name in expected} == expected


@pytest.mark.parametrize(
    ("url", "socket", "tls"),
    [
        ("mysql+aiomysql://app@localhost/shop?charset=utf8mb4&connect_timeout=5", "", "PREFERRED"),
        ("mariadb+asyncmy://app@/shop?unix_socket=/run/mysqld.sock", "/run/mysqld.sock", "PREFERRED"),
        ("mysql+pymysql://app@localhost/shop?ssl_verify_cert=true&ssl_verify_identity=true", "", "VERIFY_IDENTITY"),
        ("mysql://app@localhost/shop?sslaccept=strict&connection_limit=5", "", "VERIFY_IDENTITY"),
        ("mysql://app@localhost/shop?ssl=True", "", "VERIFY_IDENTITY"),
    ],
)
def test_mysql_url_keeps_its_socket_and_tls(url: str, socket: str, tls: str) -> None:
    database: Any = Database(url)
    assert (database._connections._path, database._connections._tls) == (socket, tls)
    assert public_url(open_register(url)).startswith("mysql://")


@pytest.mark.parametrize(
    ("url", "translated"),
    [
        ("redis://localhost/2?health_check_interval=30&socket_timeout=5", "redis://localhost/2"),
        ("rediss://localhost?protocol=3&ssl_cert_reqs=required", "rediss://localhost?ssl_cert_reqs=required"),
        ("unix://app@/run/redis.sock?db=1&password=a+b/c", "unix://app:a%2Bb%2Fc@/run/redis.sock?db=1"),
        ("redis://localhost?username=app&password=a%20b", "redis://app:a%20b@localhost"),
        ("redis+socket:///run/redis.sock?virtual_host=3", "redis+socket:///run/redis.sock?db=3"),
    ],
)
def test_redis_url_keeps_its_database_login_and_tls(url: str, translated: str) -> None:
    assert with_own_options(urlsplit(url)) == urlsplit(translated)
    register = open_register(url)
    assert "a+b" not in address_of(register) + public_url(register)
    assert public_url(pickle.loads(pickle.dumps(register))) == public_url(register)


def test_sqlite_driver_selects_the_same_local_file(tmp_path: Path) -> None:
    register = open_register(f"sqlite+aiosqlite:///{tmp_path}/app.db")
    assert public_url(register) == address_of(register) == f"sqlite:///{tmp_path}/app.db"
    assert not is_network_store(register)


@pytest.mark.parametrize(
    ("url", "keyword"),
    [
        ("postgresql://localhost/shop?ssl=require&sslmode=disable", "conflicts"),
        ("postgresql://localhost/shop?ssl=maybe", "verify-full"),
        ("postgresql://localhost/shop?sslaccept=strict", "sslaccept"),
        ("postgresql://localhost/shop?schema=a&options=-csearch_path%3Db", "conflicts"),
        ("postgresql://localhost/shop?schema=", "one schema"),
        ("postgresql://localhost/shop?currentSchema=a", "currentSchema"),
        ("mysql://localhost/shop?ssl_verify_identity=true&ssl_mode=DISABLED", "conflicts"),
        ("mysql://localhost/shop?init_command=USE%20other", "init_command"),
    ],
)
@pytest.mark.parametrize("use", [open_register, Queue])
def test_sql_option_for_tls_or_other_data_is_never_dropped(use: Any, url: str, keyword: str) -> None:
    with pytest.raises(BadStoreURL) as caught:
        use(url)
    assert keyword in str(caught.value).replace(url, "")


@pytest.mark.parametrize(
    ("url", "keyword"),
    [
        ("redis://localhost?ssl=true", "rediss://"),
        ("redis://localhost?ssl_cert_reqs=required", "ssl_cert_reqs"),
        ("redis://localhost?key_prefix=shop", "key_prefix"),
        ("redis://:hunter2@localhost?password=hunter2", "Keep one"),
        ("sentinel://localhost:26379", "redis+sentinel://"),
        ("sentinel://:hunter2@a.example.com:26379/0;sentinel://:hunter2@b.example.com:26379/0", "redis+sentinel://"),
        ("sqlite+pysqlcipher:///app.db", "unsupported"),
    ],
)
def test_url_without_a_safe_translation_is_rejected(url: str, keyword: str) -> None:
    with pytest.raises(BadStoreURL) as caught:
        open_register(url)
    assert keyword in str(caught.value).replace(url, "")
    assert "hunter2" not in str(caught.value)


def test_unknown_scheme_lists_every_supported_one() -> None:
    with pytest.raises(BadStoreURL) as caught:
        open_register("mongodb://localhost")
    assert [scheme for scheme in ADAPTERS if f" {scheme}://" not in str(caught.value)] == []
