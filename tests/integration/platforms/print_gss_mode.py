"""Print the `gssencmode` that the lease store, and then the job queue, pass to psycopg for a URL. Nothing connects."""

import contextlib
import sys
from typing import Any, NoReturn
from unittest.mock import patch

import psycopg
from psycopg.conninfo import conninfo_to_dict

from election import StoreUnavailable, open_register
from politics.jobs import Queue


def print_and_refuse(conninfo: str, **options: Any) -> NoReturn:
    parameters = conninfo_to_dict(conninfo) | options
    print(parameters.get("gssencmode", "unset"))
    raise psycopg.OperationalError("refused")


def main(url: str) -> None:
    with patch("psycopg.generators.connect", print_and_refuse), patch("psycopg.Connection.connect", print_and_refuse):
        with contextlib.suppress(StoreUnavailable):
            open_register(url).read("mailer")
        with contextlib.suppress(StoreUnavailable):
            Queue(url).put("a job")


if __name__ == "__main__":
    main(sys.argv[1])
