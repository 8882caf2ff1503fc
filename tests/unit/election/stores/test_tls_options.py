"""No combination or order of options gives less TLS than one of them asks for."""

import itertools
from typing import Any

import pytest
from psycopg.conninfo import conninfo_to_dict

from election import BadStoreURL, open_register
from politics.jobs.databases.database import Database

# Each mode, from the weakest, with the options that ask for it.
SPELLINGS = {
    "postgresql": {
        "disable": ["sslmode=disable", "ssl=0"],
        "prefer": ["sslmode=prefer", "requiressl=0", "%73slmode=prefer"],
        "require": ["sslmode=require", "ssl=true", "ssl=%74rue", "ssl=1", "requiressl=1"],
        "verify-ca": ["sslmode=verify-ca"],
        "verify-full": ["sslmode=verify-full", "ssl=verify_full", "application_name=a#b&sslmode=verify-full"],
    },
    "mysql": {
        "DISABLED": ["ssl-mode=DISABLED"],
        "PREFERRED": ["ssl-mode=PREFERRED", "ssl_mode=preferred"],
        "REQUIRED": ["ssl-mode=REQUIRED"],
        "VERIFY_CA": ["ssl_mode=VERIFY_CA"],
        "VERIFY_IDENTITY": ["ssl=true", "ssl=1", "ssl=true&ssl=false", "ssl_verify_identity=1", "sslaccept=strict"],
    },
    "rediss": {
        "none": ["ssl_cert_reqs=none"],
        "optional": ["ssl_cert_reqs=optional"],
        "required": ["ssl_cert_reqs=required", "ssl_cert_reqs=CERT_REQUIRED"],
    },
}


def modes_in_use(url: str) -> set[object]:
    """Return the TLS mode of the store and that of the job queue."""
    register: Any = open_register(url)
    if url.startswith("rediss"):
        return {register._settings["ssl_cert_reqs"]}
    server: Any = Database(url)._connections
    if url.startswith("mysql"):
        return {register._tls, server._tls}
    return {register._settings["sslmode"], conninfo_to_dict(server._conninfo)["sslmode"]}


def is_lone_ssl_true(*options: str) -> bool:
    ssl_true = {"ssl=true", "ssl=%74rue", "ssl=1"}
    return bool(ssl_true & {*options}) and {*options} <= ssl_true | {"requiressl=0", "requiressl=1"}


@pytest.mark.parametrize("scheme", SPELLINGS)
def test_stricter_option_wins_in_either_order(scheme: str) -> None:
    modes = list(SPELLINGS[scheme])
    mode_of = {option: mode for mode in modes for option in SPELLINGS[scheme][mode]}
    for first, second in itertools.product(mode_of, repeat=2):
        url = f"{scheme}://localhost/0?{first}&{second}"
        stricter = max(mode_of[first], mode_of[second], key=modes.index)
        if mode_of[second] == modes[0] and stricter != modes[0]:
            with pytest.raises(BadStoreURL, match="conflicts"):
                modes_in_use(url)
        elif scheme == "postgresql" and is_lone_ssl_true(first, second):
            with pytest.raises(BadStoreURL, match="verify-full"):
                modes_in_use(url)
        else:
            assert modes_in_use(url) == {stricter}, url


@pytest.mark.parametrize(
    ("options", "mode"),
    [
        ("ssl=false", "VERIFY_IDENTITY"),
        ("ssl=true", "VERIFY_IDENTITY"),
        ("ssl-mode=PREFERRED", "VERIFY_IDENTITY"),
        ("ssl-mode=REQUIRED", "VERIFY_CA"),
        ("ssl=true&ssl-mode=VERIFY_CA", "VERIFY_CA"),
    ],
)
def test_mysql_always_checks_a_given_ca(options: str, mode: str) -> None:
    assert modes_in_use(f"mysql://localhost/shop?ssl_ca={__file__}&{options}") == {mode}


@pytest.mark.parametrize(
    "url",
    [
        "mysql://localhost/shop?ca={file}&ssl-mode=DISABLED",
        "postgresql://localhost/shop?sslmode=require&sslrootcert={file}&sslrootcert=system",
        "postgresql://localhost/shop?channel_binding=require&channel_binding=disable",
        "rediss://localhost?ssl_check_hostname=true&ssl_check_hostname=false",
        "rediss://localhost?ssl_check_hostname=true&ssl_cert_reqs=none",
    ],
)
def test_option_that_cancels_a_check_is_rejected(url: str) -> None:
    with pytest.raises(BadStoreURL, match="conflicts"):
        open_register(url.format(file=__file__))
