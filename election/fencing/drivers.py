"""What a `FenceGuard` needs to know about a database driver: its server, its placeholders and its transaction state.

Libraries are recognized by their classes, and never imported. Attributes would also match mocks and wrappers.
"""

import re
import sys
from collections.abc import Mapping
from typing import Any

from election.errors import BadPolicy

PARAMSTYLES = {"qmark": "?", "format": "%s", "numeric": ":{number}", "named": ":{name}", "pyformat": "%({name})s"}
"""The placeholder of each PEP 249 parameter style."""
ASYNCPG = ("asyncpg.Connection", "asyncpg.pool.PoolConnectionProxy")

_PLACEHOLDERS = PARAMSTYLES | {"numeric_dollar": "${number}"}  # SQLAlchemy's name for asyncpg's style
_POSTGRESQL_IDLE_STATUS = 0
_MYSQL_IN_TRANSACTION_FLAG = 1
_DIALECT_OF_PACKAGE = {"mysql": "mysql", "maria": "mysql", "psycopg": "postgresql", "pg8000": "postgresql"}
"""A part of the name of a driver's package -> the dialect of its server."""


def imported_classes(*dotted_names: str) -> tuple[type, ...]:
    """Return the classes with these names, from the modules that the application has imported."""
    classes = []
    for dotted_name in dotted_names:
        module, _, name = dotted_name.rpartition(".")
        found = getattr(sys.modules.get(module), name, None)
        if isinstance(found, type):  # a test may have replaced it with a mock
            classes.append(found)
    return tuple(classes)


def is_a(value: Any, *dotted_names: str) -> bool:
    """Like `isinstance`, but false for a mock or proxy that only claims one of these classes."""
    return issubclass(type(value), imported_classes(*dotted_names))


def dialect_of(driver: Any) -> str:
    """Return "mysql" or "postgresql" for a connection of their drivers, and "" for any other."""
    packages = [cls.__module__.partition(".")[0].lower() for cls in type(driver).__mro__]
    for part, dialect in _DIALECT_OF_PACKAGE.items():
        if any(part in package for package in packages):
            return dialect
    return ""


def is_set_to_autocommit(driver: Any) -> bool:
    """Return whether a driver says that it is in autocommit mode. Such a driver may not know of a plain `BEGIN`."""
    if callable(getattr(driver, "get_autocommit", None)):  # mysqlclient
        return driver.get_autocommit() is True
    return getattr(driver, "autocommit", None) is True  # pyodbc, pg8000 and oracledb


def is_in_transaction(driver: Any) -> bool | None:
    """Return whether a driver's connection has a transaction open, or None if the driver does not say."""
    if hasattr(driver, "in_transaction"):  # sqlite3, aiosqlite and MySQL Connector
        return bool(driver.in_transaction)
    if is_a(driver, *ASYNCPG):
        return bool(driver.is_in_transaction())
    if is_a(driver, "psycopg.BaseConnection", "psycopg2.extensions.connection"):
        return bool(driver.info.transaction_status != _POSTGRESQL_IDLE_STATUS)
    status = getattr(driver, "server_status", None)  # PyMySQL and its async forks
    if isinstance(status, int):
        return bool(status & _MYSQL_IN_TRANSACTION_FLAG)
    return None


def bind(statement: str, style: str, values: Mapping[str, Any]) -> tuple[str, Any]:
    """Return the statement with a driver's placeholders, and its parameters."""
    names = re.findall(r"\[(\w+)\]", statement)
    for number, name in enumerate(names, 1):
        statement = statement.replace(f"[{name}]", _PLACEHOLDERS[style].format(number=number, name=name), 1)
    if style in ("named", "pyformat"):
        return statement, {name: values[name] for name in names}
    return statement, tuple(values[name] for name in names)


def paramstyle_of(connection: Any) -> str:
    """Return the `paramstyle` of the connection's module, or of the nearest parent package that has one."""
    module = type(connection).__module__
    while module:
        style = getattr(sys.modules.get(module), "paramstyle", None)
        if style:
            return str(style)
        module = module.rpartition(".")[0]
    raise BadPolicy(f"Cannot detect the paramstyle of {type(connection).__name__}. Pass FenceGuard(paramstyle=...)")
