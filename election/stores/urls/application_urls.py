"""Translates the URL of an application's own database or Redis client, so that it also works as a store.

An option is dropped only if it merely tunes that client. One that requires TLS or selects data is translated, or else
left for the adapter to reject. A URL is also rejected if clients disagree about the data that it selects.
"""

import re
from urllib.parse import SplitResult, quote, unquote

from election.stores.urls.django_urls import socket_host_to_option, socket_path_to_host
from election.stores.urls.parsing import split_url
from election.stores.urls.passwords import UNESCAPED_PASSWORD_HINT
from election.stores.urls.sqlalchemy_urls import escape_password, for_libpq, option_values
from election.stores.urls.tls_options import merge_mysql_tls, merge_postgresql_tls, merge_redis_tls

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
    *("serverversion", "charset"),  # Doctrine
}
POSTGRESQL_CLIENT_OPTIONS = SQL_CLIENT_OPTIONS | {
    "pgbouncer",  # Prisma
    *("supa", "workaround"),  # markers in Supabase's URLs for Vercel
    "uselibpqcompat",  # node-postgres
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

MYSQL_OPTION_ALIASES = {"unix_socket": "socket", "ssl_ca": "ca", "ssl_cert": "cert", "ssl_key": "key"}  # PyMySQL
REDIS_OPTION_ALIASES = {"virtual_host": "db"}  # Celery

_POSTGRESQL = ("postgresql", "postgres")
_MYSQL = ("mysql", "mariadb")


def own_scheme(scheme: str) -> str:
    """Return our name for a lower-case URL scheme. An unknown scheme is returned unchanged."""
    dialect, _, driver = scheme.partition("+")
    if driver and dialect in SQL_DIALECTS and driver != "pysqlcipher":  # we would not encrypt the file
        return SQL_DIALECTS[dialect]
    return SCHEME_ALIASES.get(scheme, scheme)


def split_server_url(url: str) -> SplitResult:
    """Split the URL of a server, and translate its scheme and options. Raises ValueError."""
    given_scheme, _, rest = url.partition(":")
    scheme = own_scheme(given_scheme.strip().lower())
    if scheme not in _POSTGRESQL + _MYSQL:
        return with_own_options(split_url(f"{scheme}:{rest}"))
    rest = _without_fragment(escape_password(rest))
    parts = socket_path_to_host(split_url(f"{scheme}:{rest}"))
    if scheme in _MYSQL:
        return with_own_options(socket_host_to_option(parts))
    parts = with_own_options(parts)
    _reject_contradictions(parts.query.split("&"), "port")
    return for_libpq(parts, names_driver="+" in given_scheme)


def _without_fragment(text: str) -> str:
    """Escape each `#` in the options. SQL clients know no fragment, so what follows may be a password or `sslmode`."""
    location, mark, query = text.partition("?")
    if "#" in location:
        raise ValueError("write # as %23")
    return location + mark + query.replace("#", "%23")


def with_own_options(parts: SplitResult) -> SplitResult:
    """Return a URL with other clients' options translated or dropped. The rest of it is unchanged.

    Raises:
        ValueError: An option has no safe translation, or contradicts another.
    """
    family = own_scheme(parts.scheme).partition("+")[0]
    login_ends_in_path = "@" in parts.path and "@" not in parts.netloc
    if family in _POSTGRESQL + _MYSQL and login_ends_in_path:
        raise ValueError(UNESCAPED_PASSWORD_HINT)  # `user:12/34@host` would be port 12 of the host `user`
    if family in _POSTGRESQL:
        fields = _own_fields(parts, POSTGRESQL_CLIENT_OPTIONS, {})
        _reject_contradictions(fields, "schema", "sslrootcert", "sslcrl", "channel_binding", "ssl_min_protocol_version")
        fields = merge_postgresql_tls(_translate_schema(fields))
        return parts._replace(query="&".join(fields))
    if family in _MYSQL:
        fields = _own_fields(parts, MYSQL_CLIENT_OPTIONS, MYSQL_OPTION_ALIASES)
        _reject_contradictions(fields, "socket", "ca")
        return parts._replace(query="&".join(merge_mysql_tls(fields)))
    if family in ("redis", "rediss"):
        fields = _own_fields(parts, REDIS_CLIENT_OPTIONS, REDIS_OPTION_ALIASES)
        _reject_contradictions(fields, "db", "username", "password", "evictions")
        _reject_contradictions(fields, "ssl_check_hostname", "ssl_ca_certs", "ssl_min_version")
        fields = merge_redis_tls(fields)
        return _move_login(parts._replace(query="&".join(fields)))
    return parts


def _own_fields(parts: SplitResult, dropped: set[str], aliases: dict[str, str]) -> list[str]:
    """Return the `name=value` fields of a URL under our names, without the `dropped` ones.

    Values stay percent-encoded as they were, because adapters differ in how they decode them.
    """
    fields = []
    for field in parts.query.split("&"):
        name, equals, value = field.partition("=")
        if "@" in name:  # `user:12?34@host` would be port 12 of the host `user`
            raise ValueError(UNESCAPED_PASSWORD_HINT)
        name = quote(unquote(name).strip())
        if field and name.lower() not in dropped:
            fields.append(aliases.get(name, name) + equals + value)
    return fields


def _without(fields: list[str], *names: str) -> list[str]:
    return [field for field in fields if field.partition("=")[0] not in names]


def _reject_contradictions(fields: list[str], *names: str) -> None:
    """Raise ValueError if one of these options has two values. Some clients use the first, and others the last."""
    for name in names:
        if len(set(option_values(fields, name))) > 1:
            raise ValueError(f"one value of the option {name} conflicts with another. Keep one")


def _translate_schema(fields: list[str]) -> list[str]:
    """Replace Prisma's `schema` with libpq's `options`."""
    schemas = option_values(fields, "schema")
    if not schemas:
        return fields
    if not re.fullmatch(r"[\w-]+", schemas[0]):
        raise ValueError("schema= must be the name of one schema")
    options = f'-csearch_path="{schemas[0]}"'
    if any(other != options for other in option_values(fields, "options")):
        raise ValueError(f"schema= means options={options}, which conflicts with options=. Keep one")
    return [*_without(fields, "schema"), f"options={quote(options)}"]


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
