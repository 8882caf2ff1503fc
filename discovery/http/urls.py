"""Translates between `distributed://app/Service;key=value/path?query` and a provider's URLs. Pure."""

import contextlib
import functools
import re
import string
from typing import NamedTuple
from urllib.parse import SplitResult, quote, unquote, urljoin, urlsplit

from discovery.errors import BadURL
from discovery.registry.url import SCHEME, ServiceQuery, check_name

PREFIX = f"{SCHEME}://"
_REQUEST_URL = re.compile(rf"({PREFIX}[^/?#]*/[^/?#]*)([^?#]*)(?:\?([^#]*))?", re.IGNORECASE)


class ServiceRequest(NamedTuple):
    """A parsed request URL.

    Attributes:
        wanted: the service and the metadata filter.
        base: the part of the URL that selects them.
        path: the request's path, which is empty or starts with a slash.
        query: the request's query string.
    """

    wanted: ServiceQuery
    base: str
    path: str
    query: str

    @classmethod
    def parse(cls, url: str) -> "ServiceRequest":
        """Parse a request URL, or raise `BadURL`."""
        if not (match := _REQUEST_URL.match(url)):
            raise BadURL(f"Invalid service URL {url!r}. Use {PREFIX}app/Service/path")
        base, path, query = match.groups("")
        if query and not path and ";" not in base:  # a lookup URL means the same here as in `Registry.lookup`
            base, query = f"{base};{query.replace(';', '%3B').replace('/', '%2F').replace('&', ';')}", ""
        return cls(_parse_base(base), base, path, query)

    def url_at(self, provider: SplitResult) -> str:
        """Return the URL of this request at a provider. It extends the registered path and query."""
        path = provider.path.rstrip("/") + self.path if self.path else provider.path or "/"
        query = "&".join(filter(None, (provider.query, self.query)))
        return f"{provider.scheme}://{provider.netloc}{path}" + (f"?{query}" if query else "")

    def redirect(self, provider: SplitResult, location: str) -> str:
        """Return a redirect's location as an absolute URL: a `distributed://` one if it stays within the service."""
        try:
            absolute = urljoin(self.url_at(provider), location)
        except ValueError:
            return location  # the HTTP client reports it
        root = f"{provider.scheme}://{provider.netloc}{provider.path.rstrip('/')}/"
        return f"{self.base}/{absolute.removeprefix(root)}" if absolute.startswith(root) else absolute


def is_service_url(url: str) -> bool:
    """Return whether a URL has the scheme `distributed`."""
    return url[: len(PREFIX)].lower() == PREFIX


@functools.lru_cache(4096)
def http_endpoint(url: str) -> SplitResult | None:
    """Split and percent-encode a registered URL, without any credentials. Return None unless it is an HTTP URL."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            path, query = quote(parts.path, string.punctuation), quote(parts.query, string.punctuation)
            return parts._replace(netloc=parts.netloc.rpartition("@")[2], path=path, query=query)
    return None


@functools.lru_cache(1024)
def _parse_base(base: str) -> ServiceQuery:
    authority, _, segment = base[len(PREFIX) :].partition("/")
    app = unquote(authority.rpartition("@")[2])
    if "xn--" in app:  # HTTP clients encode a non-ASCII host name
        with contextlib.suppress(UnicodeError):
            app = app.encode().decode("idna")
    name, separator, pairs = segment.partition(";")
    service = check_name(unquote(name), "service", base)
    try:
        metadata = ServiceQuery.from_name(f"_?{pairs.replace(';', '&')}").metadata if separator else ()
    except BadURL:
        raise BadURL(f"Invalid filter in {base!r}. Use Service;key=value;other=value/path?query") from None
    return ServiceQuery(check_name(app, "app", base), service, metadata)
