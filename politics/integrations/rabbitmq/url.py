"""Reads the TLS options of a broker's URL, and finds the URLs whose password kombu cannot mask. No I/O.

kombu parses the rest of a URL. It is not given the TLS options, because it passes them to py-amqp under names that
py-amqp rejects, and applies the first URL's options to a whole list. No error here quotes a URL.
"""

import re
import ssl
from collections.abc import Iterable, Sequence
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from election.stores.urls.passwords import UNESCAPED_PASSWORD_HINT
from election.stores.urls.tls_options import FALSE, REDIS_MODES

PASSWORD_HINT = f"{UNESCAPED_PASSWORD_HINT}, and %3B for ;"
FILE_OPTIONS = {"ssl_ca_certs": "ca_certs", "ssl_certfile": "certfile", "ssl_keyfile": "keyfile"}
"""URL option -> py-amqp's argument."""
TLS_OPTIONS = (*FILE_OPTIONS, "ssl_cert_reqs", "ssl_check_hostname")
OPTIONS_HINT = (
    "The supported options are heartbeat, login_method, ssl, ssl_ca_certs, ssl_certfile, ssl_keyfile, "
    f"ssl_check_hostname and ssl_cert_reqs ({', '.join(REDIS_MODES)})"
)
FALSE_WORDS = (*FALSE, "f", "n")
"""What redis-py reads as false. Any other value is true."""

_SCHEME = re.compile(r"\s*(?:amqps?|pyamqp)://", re.IGNORECASE)
_LAST_AT_ENDS_LOGIN = re.compile(r"\w+://[^/?#]*@[^@]*")
"""A URL whose last `@` comes before its host."""


def split_urls(broker: str | Iterable[str] | None) -> list[str]:
    """Return the URLs in a string that separates them with `;`, or in a list. As in kombu, a host name counts too."""
    if not broker:
        return [""]  # kombu's default is localhost
    first, *others = [broker] if isinstance(broker, str) else broker
    urls = [url.strip() for url in (*first.split(";"), *others) if url]
    return [url for url in urls if url] or [""]


def tls_options(url: str) -> dict[str, str]:
    """Return the URL's `ssl_` options, with `ssl_cert_reqs` normalized. Raises ValueError if that is invalid."""
    options = {name: value for name, value in _query(url) if name.startswith("ssl_")}
    if "ssl_cert_reqs" in options:
        mode = options["ssl_cert_reqs"].strip().lower().removeprefix("cert_")  # Celery spells it CERT_REQUIRED
        if mode not in REDIS_MODES:
            raise ValueError(f"ssl_cert_reqs must be one of {', '.join(REDIS_MODES)}")
        options["ssl_cert_reqs"] = mode
    return options


def without_tls_options(url: str) -> str:
    """Return the URL for kombu. If it had TLS options, its scheme is `amqps`. Raises ValueError."""
    options = tls_options(url)
    if not options:
        return url
    address, _, _ = url.partition("?")
    others = [(name, value) for name, value in _query(url) if name not in options]
    return f"{_SCHEME.sub('amqps://', address, count=1)}?{urlencode(others)}"


def tls_arguments(url: str, host: str) -> dict[str, Any]:
    """Return py-amqp's `ssl` argument for a connection to `host`, with the options of `url`.

    Raises:
        ValueError: an option is unknown, or contradicts another.
    """
    options = tls_options(url)
    if not options.keys() <= set(TLS_OPTIONS):
        raise ValueError(f"the URL has an unknown TLS option. Use {', '.join(TLS_OPTIONS)}")
    if "ssl_keyfile" in options and "ssl_certfile" not in options:
        raise ValueError("ssl_keyfile= requires ssl_certfile=")
    verifies = options.get("ssl_cert_reqs") != "none"
    checks_name = verifies
    if "ssl_check_hostname" in options:
        checks_name = options["ssl_check_hostname"].lower() not in FALSE_WORDS
    if checks_name and not verifies:
        raise ValueError("ssl_check_hostname=true conflicts with ssl_cert_reqs=none. Keep one")

    arguments: dict[str, Any] = {FILE_OPTIONS[name]: path for name, path in options.items() if name in FILE_OPTIONS}
    arguments["cert_reqs"] = ssl.CERT_REQUIRED if verifies else ssl.CERT_NONE  # to a client, `optional` is `required`
    if checks_name:
        # This makes py-amqp both check the name and send it. It cannot do one without the other.
        arguments["server_hostname"] = host.removesuffix(".")
    return arguments


def masked_if_ambiguous(urls: Sequence[str]) -> str | None:
    """Return what to show for the first of `urls`, if kombu may read part of a password as its host, port or path.

    An unencoded `/`, `?` or `#` in a password cannot be told from an `@` in a virtual host, as in
    `amqp://mq:5672/team@prod`. Return None if no URL has such an `@`. The others matter, because kombu fills in a
    missing port or virtual host from them.
    """
    was_split_in_password = any("@" in url and not _SCHEME.match(url) for url in urls)  # at an unencoded `;`
    if was_split_in_password:
        return "***"
    if all("@" not in url or _LAST_AT_ENDS_LOGIN.fullmatch(url) for url in urls):
        return None
    _, at, after_last_at = urls[0].rpartition("@")
    without_options = re.split(r"[?&#]", after_last_at)[0]
    return f"***@{without_options}" if at else without_options


def _query(url: str) -> list[tuple[str, str]]:
    if not _SCHEME.match(url):
        return []
    return parse_qsl(urlsplit(url).query)
