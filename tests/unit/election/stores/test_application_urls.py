"""The URL of an application's own client works as a store and as a job database."""

import pickle
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from psycopg.conninfo import conninfo_to_dict

from election import BadStoreURL, open_register
from election.stores.adapters import ADAPTERS
from election.stores.descriptions import address_of, is_network_store, public_url
from election.stores.urls.application_urls import with_own_options
from politics.jobs import Queue
from politics.jobs.databases.database import Database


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
        ("postgresql://localhost/shop?ssl=require", {"sslmode": "require"}),
        ("postgresql://localhost/shop?ssl=True&sslmode=require", {"sslmode": "require"}),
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
        ("postgresql://localhost/shop?schema=", "is empty"),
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
    assert {f"{scheme}://" for scheme in ADAPTERS} <= set(str(caught.value).replace(",", " ").split())
    assert max(map(len, str(caught.value).splitlines())) <= 80


def mysql_clients(url: str) -> list[Any]:
    """Return a store, and a job queue's server."""
    return [open_register(url), Database(url)._connections]


@pytest.mark.parametrize("password", ["p/w==", "p?w", "12#w", "[pw", "p]w[", "p w", "100%", "p%zw", "a=:/?#[] &b"])
def test_unescaped_password_works_and_is_not_shown(password: str) -> None:
    rest = f"://app:{password}@localhost:6000/shop?timeout=2"
    for settings in libpq_settings(f"postgresql{rest}"):
        assert (settings["password"], settings["host"], settings["dbname"]) == (password, "localhost", "shop")
    for client in mysql_clients(f"mysql{rest}"):
        assert (client._settings.password, client._settings.endpoints) == (password, [("localhost", 6000)])
    register = open_register(f"postgresql{rest}")
    assert address_of(register) == "postgresql://app:***@localhost:6000/shop?timeout=2"
    assert public_url(register) == "postgresql://localhost:6000/shop"


@pytest.mark.parametrize("address", ["localhost:5432", "localhost:", "[::1]:5432", "a:1,b:2", "tcp:localhost:5432"])
def test_at_sign_in_an_option_does_not_end_a_password(address: str) -> None:
    for settings in libpq_settings(f"postgresql://{address}/shop?user=me@corp"):
        assert (settings["user"], settings["dbname"], settings.get("password")) == ("me@corp", "shop", None)


@pytest.mark.parametrize("password", ["12/34", "/pw", "12/shop?w=x", "p/w@x"])
@pytest.mark.parametrize("scheme", ["postgresql", "mysql"])
def test_ambiguous_password_is_refused(scheme: str, password: str) -> None:
    with pytest.raises(BadStoreURL, match="percent-encode"):
        open_register(f"{scheme}://app:{password}@localhost/shop")


@pytest.mark.parametrize(
    "socket",
    [
        "//cloudsql/p:r:i",
        "//cloudsql/p%3Ar%3Ai",
        ":5432//cloudsql/p:r:i",
        "%2Fcloudsql%2Fp%3Ar%3Ai",
        "%2fcloudsql%2fp%3ar%3ai:5432",
    ],
)
def test_django_socket_url_selects_the_socket(socket: str) -> None:
    for settings in libpq_settings(f"postgres://app:pw@{socket}/shop"):
        assert (settings["host"], settings["dbname"], settings["password"]) == ("/cloudsql/p:r:i", "shop", "pw")
    for client in mysql_clients(f"mysql://app:pw@{socket}/shop"):
        assert (client._path, client._settings.prefix, client._settings.password) == ("/cloudsql/p:r:i", "shop", "pw")


@pytest.mark.parametrize("socket", ["/var/run/p:r:i", "/cloudsql/example.com:p:r:i"])
def test_cloud_sql_socket_is_recognized_by_its_instance(socket: str) -> None:
    for settings in libpq_settings(f"postgres://app@/{socket}/shop"):
        assert (settings["host"], settings["dbname"]) == (socket, "shop")


@pytest.mark.parametrize(
    ("rest", "host", "database"),
    [
        ("localhost//a/b", "localhost", "/a/b"),
        ("//a/b", None, "/a/b"),
        ("/%2Fcloudsql/p:r:i/shop", None, "/cloudsql/p:r:i/shop"),
        ("//cloudsql/p:r:i/shop?host=localhost", "localhost", "/cloudsql/p:r:i/shop"),
    ],
)
def test_any_other_path_is_a_database_name(rest: str, host: str | None, database: str) -> None:
    for settings in libpq_settings(f"postgres://app@{rest}"):
        assert (settings.get("host"), settings["dbname"]) == (host, database)


def test_cloud_sql_socket_after_a_host_is_refused() -> None:
    with pytest.raises(BadStoreURL, match="Remove the host"):
        open_register("postgres://localhost//cloudsql/p:r:i/shop")
