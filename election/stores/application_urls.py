"""Translates the URL of an application's own database or Redis client, so that it also works as a store. No I/O.

An option is dropped only if it merely tunes that client. One that requires TLS or selects data is translated, or else
left for the adapter to reject. A URL that an adapter accepts as it is keeps its meaning.
"""

import re
from collections.abc import Callable
from urllib.parse import SplitResult, quote, unquote

SCHEME_ALIASES = {
    "valkey": "redis",
    "valkeys": "rediss",
    "valkey+sentinel": "redis+sentinel",
    "valkeys+sentinel": "rediss+sentinel",
    "unix": "redis+unix",  # redis-py
    "redis+socket": "redis+unix",  # Celery
    "pgsql": "postgresql",  # this and the next two: dj-database-url and django-environ
    "psql": "postgresql",
    "postgis": "postgresql",
}
SQL_DIALECTS = {
    "postgresql": "postgresql",
    "postgres": "postgresql",
    "mysql": "mysql",
    "mariadb": "mysql",
    "sqlite": "sqlite",
}
"""The scheme for each of SQLAlchemy's `dialect+driver://`. A store always uses its own driver."""

SQL_CLIENT_OPTIONS = {
    *("pool_size", "max_overflow", "pool_recycle", "pool_pre_ping", "pool_timeout", "async_fallback"),  # SQLAlchemy
    *("conn_max_age", "conn_health_checks", "atomic_requests", "autocommit"),  # Django
    *("connection_limit", "socket_timeout", "statement_cache_size"),  # Prisma
    *("max_connection_lifetime", "max_idle_connection_lifetime"),
    *("pool", "checkout_timeout", "reaping_frequency", "prepared_statements", "reconnect", "encoding"),  # Rails
}
POSTGRESQL_CLIENT_OPTIONS = SQL_CLIENT_OPTIONS | {
    "pgbouncer",  # Prisma
    "prepare_threshold",  # psycopg
    *("prepared_statement_cache_size", "command_timeout", "min_size", "max_size"),  # asyncpg
    *("pool_max_conns", "pool_min_conns", "pool_max_conn_lifetime", "pool_max_conn_idle_time"),  # pgx
    *("pool_health_check_period", "default_query_exec_mode", "statement_cache_capacity"),
}
MYSQL_CLIENT_OPTIONS = SQL_CLIENT_OPTIONS | {
    *("connect_timeout", "read_timeout", "write_timeout", "use_unicode", "binary_prefix", "local_infile", "collation"),
}
REDIS_CLIENT_OPTIONS = {
    *("socket_timeout", "socket_connect_timeout", "socket_keepalive", "socket_read_size"),  # redis-py
    *("health_check_interval", "retry_on_timeout", "retry_on_error", "max_connections", "client_name", "protocol"),
    *("decode_responses", "encoding", "encoding_errors"),
    "client_class",  # django-environ
    *("pool_size", "pool_timeout", "min_idle_conns", "max_retries"),  # go-redis
    *("dial_timeout", "read_timeout", "write_timeout"),
}

_TRUE = ("true", "1", "yes", "on")
_FALSE = ("false", "0", "no", "off")
_SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")


def own_scheme(scheme: str) -> str:
    """Return our name for a lower-case URL scheme. An unknown scheme is returned unchanged."""
    dialect, _, driver = scheme.partition("+")
    if driver and dialect in SQL_DIALECTS and driver != "pysqlcipher":  # we would not encrypt the file
        return SQL_DIALECTS[dialect]
    return SCHEME_ALIASES.get(scheme, scheme)


def with_own_options(parts: SplitResult) -> SplitResult:
    """Return a URL with other clients' options translated or dropped. The rest of it is unchanged.

    Raises:
        ValueError: An option has no safe translation, or contradicts another.
    """
    family = own_scheme(parts.scheme).partition("+")[0]
    if family in ("postgresql", "postgres"):
        return _translate(parts, POSTGRESQL_CLIENT_OPTIONS, _postgresql_option)
    if family in ("mysql", "mariadb"):
        return _translate(parts, MYSQL_CLIENT_OPTIONS, _mysql_option)
    if family in ("redis", "rediss"):
        return _move_login(_translate(parts, REDIS_CLIENT_OPTIONS, _redis_option))
    return parts


def _translate(parts: SplitResult, dropped: set[str], translation: Callable[[str, str], str | None]) -> SplitResult:
    """Apply `translation` to each option's name and value. It returns the new `name=value`, or None to keep it.

    Fields stay percent-encoded as they were, because adapters differ in how they decode them.
    """
    kept = list[str]()
    sources = dict[str, str]()  # each translated field, and the option that it came from
    for field in parts.query.split("&"):
        name, _, value = field.partition("=")
        if name.lower() in dropped:
            continue
        translated = translation(name, value)
        if translated:
            sources[translated] = name
        kept.append(translated or field)
    for translated, source in sources.items():
        _reject_contradiction(translated, source, kept)
    return parts._replace(query="&".join(kept))


def _reject_contradiction(translated: str, source: str, fields: list[str]) -> None:
    """Raise ValueError if the option has another value too. The last would win, and might be the one without TLS."""
    name, _, value = translated.partition("=")
    for field in fields:
        other_name, _, other_value = field.partition("=")
        if other_name.replace("_", "-") == name.replace("_", "-") and other_value != value:
            raise ValueError(f"{source}= means {unquote(translated)}, which conflicts with {other_name}=. Keep one")


def _postgresql_option(name: str, value: str) -> str | None:
    if name == "ssl" and value != "true":  # libpq itself understands ssl=true
        return f"sslmode={_postgresql_ssl_mode(value)}"
    if name == "schema":  # Prisma
        if not re.fullmatch(r"[\w-]+", unquote(value)):
            raise ValueError("schema= must be the name of one schema")
        return "options=" + quote(f'-csearch_path="{unquote(value)}"')
    return None


def _postgresql_ssl_mode(ssl: str) -> str:
    """Return libpq's `sslmode` for the `ssl` option of asyncpg or pg8000."""
    mode = ssl.lower().replace("_", "-")
    if mode in _SSL_MODES:
        return mode
    if mode in _TRUE:
        return "require"
    if mode in _FALSE:
        return "disable"
    raise ValueError(f"ssl={ssl} is invalid. Use one of {', '.join(_SSL_MODES)}")


def _mysql_option(name: str, value: str) -> str | None:
    is_true = value.lower() in _TRUE
    if name == "unix_socket":
        return f"socket={value}"
    if name == "ssl" and is_true and value != "true":
        return "ssl=true"
    if name in ("ssl_verify_cert", "ssl_verify_identity", "ssl_check_hostname") and is_true:  # PyMySQL
        return "ssl-mode=VERIFY_IDENTITY"
    if name == "sslaccept" and value == "strict":  # Prisma
        return "ssl-mode=VERIFY_IDENTITY"
    return None


def _redis_option(name: str, value: str) -> str | None:
    if name == "virtual_host":  # Celery
        return f"db={value}"
    if name == "ssl" and value.lower() in _TRUE:
        raise ValueError("for TLS, use rediss:// and remove ssl=")
    return None


def _move_login(parts: SplitResult) -> SplitResult:
    """Move redis-py's `?username=` and `?password=` in front of the host. A `+` in them stays a `+`."""
    login = dict[str, str]()
    kept = list[str]()
    for field in parts.query.split("&"):
        name, _, value = field.partition("=")
        if name in ("username", "password") and value:
            login[name] = quote(unquote(value), safe="")
        else:
            kept.append(field)
    if not login:
        return parts
    userinfo, _, hosts = parts.netloc.rpartition("@")
    user, _, password = userinfo.partition(":")
    if (user and "username" in login) or (password and "password" in login):
        raise ValueError("the login is both before the host and in an option. Keep one")
    netloc = f"{login.get('username', user)}:{login.get('password', password)}@{hosts}"
    return parts._replace(netloc=netloc, query="&".join(kept))
