"""Splits a store URL in the way that its scheme requires."""

import os
import re
from urllib.parse import SplitResult, urlsplit

from election.runtime.signals import is_from_signal_handler
from election.stores.adapters import ADAPTERS
from election.stores.urls.application_urls import own_scheme, split_server_url, with_own_options


def split_store_url(url: str) -> SplitResult:
    """Split a store URL. Raises ValueError if it is malformed, TypeError or AttributeError if it is not a string."""
    scheme, _ = split_scheme(url)
    if scheme in ADAPTERS and ADAPTERS[scheme].has_hosts:
        return split_server_url(url)
    parts = urlsplit(url)
    return with_own_options(parts._replace(scheme=own_scheme(parts.scheme)))


def with_absolute_path(url: str) -> str:
    """Return an SQLite URL with its relative path made absolute, or any other URL unchanged."""
    scheme, rest = split_scheme(url)
    path = re.sub(r"^/{0,3}", "", rest)
    if scheme != "sqlite" or os.path.isabs(path) or path.startswith("~"):
        return url
    try:
        return f"sqlite:///{os.path.join(os.getcwd(), path)}"
    except OSError as exc:  # the directory was deleted, which opening the store reports
        if is_from_signal_handler(exc):
            raise
        return url


def split_scheme(text: str) -> tuple[str, str]:
    """Return a URL's scheme, with aliases resolved, and the text after its colon."""
    raw, _, rest = text.partition(":")
    return own_scheme(raw.strip().lower()), rest
