"""For a URL that a driver accepts, we use the same hosts, login and database, or refuse it with the cause."""

import random
import re
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import psycopg
import pytest
import sqlalchemy
from psycopg.conninfo import conninfo_to_dict
from redis.connection import parse_url

from election import BadStoreURL, open_register
from politics.jobs.databases.database import Database

pytestmark = pytest.mark.slow

Target = dict[str, str]

URLS_PER_DRIVER = 300
HOSTS = ["localhost", "db.example.com", "192.0.2.1:6000", "[::1]:6001", "db.example.com:6002"]
CAUSE = re.compile("percent-encode|%23|Keep one|ambiguous")


def word(rng: random.Random, raw: str) -> str:
    """Return a name or password. Some of its special characters that are listed in `raw` are not percent-encoded."""
    parts = [rng.choice(["app", "Shop", "12"])]
    for special in rng.choices(":/@?#+,;=&!$é ", k=rng.choice([0, 0, 1, 2])):
        is_raw = special in raw and rng.random() < 0.5
        parts += [special if is_raw else quote(special, safe=""), rng.choice(["x", "34"])]
    return "".join(parts)


def random_url(rng: random.Random, scheme: str) -> str:
    user = word(rng, "+,!")
    password = word(rng, ":/@?#+,;=&!$é")
    login = rng.choice(["", f"{user}@", f"{user}:{password}@", f"{user}:{password}@"])
    hosts = rng.choice(HOSTS)
    database = rng.choice(["shop", "Shop", "shop-1", "a+b", "a#b"])
    if scheme == "redis":
        database = rng.choice(["", "0", "3"])
        # A raw + is left out: redis-py reads it as a space in an option, and we keep it.
        options = ["db=1", "db=2", "%64b=4", "protocol=3", f"username={word(rng, '')}", f"password={word(rng, ':/=')}"]
    elif scheme.startswith("mysql"):
        options = ["charset=utf8mb4", "connect_timeout=5", "ssl_verify_cert=true"]
    else:
        options = ["host=a.example.com", "host=b.example.com", "host=/run/postgresql", "port=7000", "port=7001"]
        options += ["dbname=other", "sslmode=require", f"user={word(rng, '')}", f"password={word(rng, ':/?#')}"]
        if scheme == "postgresql":
            hosts = ",".join(rng.sample(HOSTS, rng.randint(1, 3)))
        else:
            options += ["host=a.example.com:7002", "host=b.example.com:7003"]
    query = "&".join(rng.choices(options, k=rng.randint(0, 3)))
    return f"{scheme}://{login}{hosts}/{database}?{query}".removesuffix("?")


def target(settings: Any) -> Target:
    names = ("host", "port", "user", "username", "password", "dbname", "database", "db")
    return {name: str(settings[name]) for name in names if settings.get(name)}


def sqlalchemy_settings(text: str) -> Any:
    url = sqlalchemy.make_url(text)
    settings = url.get_dialect()().create_connect_args(url)[1]
    if any(isinstance(value, tuple) for value in settings.values()):
        raise ValueError("the driver cannot take a repeated option")
    if url.get_backend_name() == "mysql":
        return {"port": 3306, **settings}
    return settings


def our_settings(opened: Any) -> Any:
    """Return what a register or a job database passes to its driver."""
    if isinstance(opened, Database):
        return our_settings(opened._connections)
    if hasattr(opened, "_conninfo"):
        return conninfo_to_dict(opened._conninfo)
    settings = opened._settings
    if isinstance(settings, dict):
        return settings
    ((host, port),) = settings.endpoints
    return {"host": host, "port": port, "database": settings.prefix, **vars(settings)}


@pytest.mark.parametrize(
    ("scheme", "driver", "use"),
    [
        ("postgresql", conninfo_to_dict, open_register),
        ("postgresql", conninfo_to_dict, Database),
        ("postgresql+psycopg", sqlalchemy_settings, open_register),
        ("postgresql+psycopg", sqlalchemy_settings, Database),
        ("mysql+pymysql", sqlalchemy_settings, open_register),
        ("mysql+pymysql", sqlalchemy_settings, Database),
        ("redis", parse_url, open_register),
    ],
)
def test_url_means_what_it_means_to_its_driver(scheme: str, driver: Callable[[str], Any], use: Any) -> None:
    rng = random.Random(1)
    accepted = 0
    wrong = []
    for _ in range(URLS_PER_DRIVER):
        url = random_url(rng, scheme)
        try:
            expected = target(driver(url))
        except ValueError, TypeError, psycopg.Error, sqlalchemy.exc.ArgumentError:
            continue
        if "@" in expected.get("host", "") or re.search(r"[^\d,]", expected.get("port", "")):
            continue  # the driver has misread a password, and could not connect
        try:
            found = target(our_settings(use(url)))
        except BadStoreURL as error:
            if not CAUSE.search(str(error).partition("': ")[2]):
                wrong.append(f"{url}: {error}")
            continue
        accepted += 1
        if found != expected:
            wrong.append(f"{url}: {found} instead of {expected}")
    assert not wrong, "\n".join(wrong[:8])
    assert accepted > URLS_PER_DRIVER / 2


LIBPQ = "postgresql"
SQLALCHEMY = "postgresql+psycopg"
BOTH = (LIBPQ, SQLALCHEMY)
VARIABLES = {"PGHOST": "env.example.com", "PGPORT": "7000", "PGDATABASE": "env", "PGOPTIONS": "-c search_path=env"}


def destinations(settings: Any) -> list[tuple[str, ...]]:
    """Return what libpq tries for these settings, in order, once it has applied the `PG*` variables."""
    defaults = {item.keyword.decode(): (item.val or b"").decode() for item in psycopg.pq.Conninfo.get_defaults()}
    found = defaults | {name: str(value) for name, value in settings.items()}
    hosts = found["host"].split(",")
    ports = found["port"].split(",")
    if len(ports) == 1:
        ports *= len(hosts)
    rest = [found[name] for name in ("dbname", "user", "password", "options", "application_name")]
    return [(host, port or "5432", *rest) for host, port in zip(hosts, ports, strict=True)]


@pytest.fixture(params=[{}, VARIABLES], ids=["plain", "PG variables"])
def variables(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
    for name, value in request.param.items():
        monkeypatch.setenv(name, value)


@pytest.mark.usefixtures("variables")
@pytest.mark.parametrize(
    ("schemes", "rest"),
    [
        (BOTH, ""),
        (BOTH, "a/shop"),
        (BOTH, ":6000/shop?host=/run/postgresql"),
        (BOTH, "[::1]:6000"),
        # Encoded values
        (BOTH, "app%40a:p+%2B%2F@a/shop+1"),
        ([LIBPQ], "a/my%20shop"),
        ([SQLALCHEMY], "a/my%20shop"),
        (BOTH, "/shop?host=%2Frun%2Fpostgresql&port=6000"),
        (BOTH, "/shop?host=/cloudsql/project:region:instance"),
        (BOTH, "a/shop?options=-c%20search_path%3Dbilling%2Cpublic"),
        (BOTH, "a/shop?options=-ctimezone%3DEtc/GMT%2B3"),
        ([LIBPQ], "%2Frun%2Fpostgresql/shop"),
        ([LIBPQ], "a/shop?options=-ctimezone%3DEtc/GMT+3&password=a+b&dbname=a+b"),
        ([SQLALCHEMY], "a/my shop?password=a+b==&application_name=my+shop"),
        ([SQLALCHEMY], "a/shop?options=-csearch_path=billing"),
        ([SQLALCHEMY], "a/shop?options=-c search_path=billing"),
        ([SQLALCHEMY], "a/shop?options=-c+search_path%3Dbilling"),
        ([SQLALCHEMY], "a/shop?options=-c+application_name%3Dx+-c+search_path%3Dbilling"),
        ([SQLALCHEMY], "a/shop?options=-csearch_path%3Dbilling+-cstatement_timeout%3D5000"),
        ([SQLALCHEMY], "a/shop?options=--statement_timeout%3D5000+--search_path%3Dbilling"),
        ([SQLALCHEMY], "a/shop?options=-csearch_path%3Dbilling%2C%5C+public"),
        # Several hosts
        (BOTH, "c:6000/shop?host=a,b&port=1,2"),
        (BOTH, "/shop?host=a,b&port=,2"),
        (BOTH, "a,b:5432/shop"),
        ([LIBPQ], "a,b/shop"),
        ([LIBPQ], "a,b:2/shop"),
        ([LIBPQ], "a:1,[::1]/shop"),
        ([LIBPQ], ":6000/shop?host=a,b"),
        ([SQLALCHEMY], "/shop?host=a&host=b"),
        ([SQLALCHEMY], ":6000/shop?host=a:1&host=b"),
        ([SQLALCHEMY], "c:6000/shop?host=a:1"),
        ([SQLALCHEMY], "c:6000/shop?host=a:"),
        ([SQLALCHEMY], "/shop?host=a%3A1&host=b%3A2"),
        ([SQLALCHEMY], "/shop?host=/run/a:1&host=:2"),
    ],
)
def test_postgresql_url_reaches_what_its_driver_reaches(schemes: list[str], rest: str) -> None:
    for scheme in schemes:
        url = f"{scheme}://{rest}"
        parser = conninfo_to_dict if scheme == LIBPQ else sqlalchemy_settings
        for use in (open_register, Database):
            assert destinations(our_settings(use(url))) == destinations(parser(url))


def test_options_that_sqlalchemy_wrote_work_without_a_driver_name() -> None:
    options = "-c search_path=billing -c work_mem=8MB"
    url = sqlalchemy.URL.create("postgresql", host="a", query={"options": options}).render_as_string()
    for use in (open_register, Database):
        assert our_settings(use(url))["options"] == options


@pytest.mark.parametrize(
    ("rest", "port_variable"),
    [
        ("a?dbname=my+shop", ""),
        ("a/shop?options=-capplication_name%3Dx+-csearch_path%3Dbilling", ""),
        ("a,b:6000/shop", ""),
        (":6000/shop?host=a,b", ""),
        ("a,b/shop", "6000"),
        ("/shop?host=a,b", "6000"),
    ],
)
def test_url_that_leads_the_two_parsers_to_different_tables_is_refused(
    rest: str, port_variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PGPORT", port_variable)
    url = f"{SQLALCHEMY}://{rest}"
    assert destinations(sqlalchemy_settings(url)) != destinations(conninfo_to_dict(f"{LIBPQ}://{rest}"))
    for use in (open_register, Database):
        with pytest.raises(BadStoreURL, match="ambiguous"):
            use(url)
