"""Translates between `distributed://app/Service;key=value/path?query` and a provider's URLs. Pure."""

import base64
import contextlib
import functools
import re
import string
from typing import NamedTuple
from urllib.parse import quote, unquote, unquote_to_bytes, urljoin, urlsplit

from discovery.errors import BadURL
from discovery.registry.url import DEFAULT_PORTS, SCHEME, ServiceQuery, check_name, printable_url

PREFIX = f"{SCHEME}://"
FROM_ROOT = "%2F"
"""After the service name, which cannot contain a slash, this makes the path replace the registered one."""
_REQUEST_URL = re.compile(rf"{PREFIX}(?:[^/?#]*@)?+([^/?#]*/[^/?#;]*)([^/?#]*)([^?#]*)(?:\?([^#]*))?", re.IGNORECASE)
_HOST = re.compile(r"[\w.-]+|[0-9a-f.]*:[0-9a-f:.]+(?:%[\w.-]+)?")


class HttpEndpoint(NamedTuple):
    """An HTTP URL in normal form, so that equal endpoints are the same place. `str()` omits the credentials.

    Attributes:
        origin: the scheme and host, and the port unless it is the default.
        host: in lowercase ASCII.
        path: percent-encoded, like `query`. It starts with a slash.
        authorization: the header for the URL's credentials, or an empty string.
    """

    origin: str
    host: str
    path: str
    query: str
    authorization: str

    def __str__(self) -> str:
        return printable_url(self.origin + self.path + (f"?{self.query}" if self.query else ""))

    def relative(self, path: str) -> str | None:
        """Return what follows this endpoint's path in `path`, or None if that is outside it."""
        prefix = self.path.rstrip("/")
        return path[len(prefix) :] if path == prefix or path.startswith(f"{prefix}/") else None


class ServiceRequest(NamedTuple):
    """A parsed request URL.

    Attributes:
        wanted: the service and the metadata filter.
        base: the part of the URL that selects them, without credentials.
        path: the request's path, which is empty or starts with a slash.
        query: the request's query string.
        from_root: whether the URL had `FROM_ROOT`.
        hint: to append to an error, if the query string was taken for the filter.
    """

    wanted: ServiceQuery
    base: str
    path: str
    query: str
    from_root: bool = False
    hint: str = ""

    @classmethod
    def parse(cls, url: str) -> "ServiceRequest":
        """Parse a request URL, or raise `BadURL`."""
        if not (match := _REQUEST_URL.match(url)):
            raise BadURL(f"Invalid service URL {printable_url(url)!r}. Use {PREFIX}app/Service/path")
        name, pairs, path, query = match.groups("")
        base = PREFIX + name.removesuffix(FROM_ROOT) + pairs
        hint = ""
        if query and not path and not pairs:  # a lookup URL means the same here as in `Registry.lookup`
            hint = (
                ". Without a path, the query string or params= is taken for a metadata filter. "
                f"To send it to the provider, use '{base};'"
            )
            base = f"{base};{query.replace(';', '%3B').replace('/', '%2F').replace('&', ';')}"
            query = ""
        try:
            return cls(_parse_base(base), base, path, query, name.endswith(FROM_ROOT), hint)
        except BadURL as exc:
            raise BadURL(f"{exc}{hint}") from None

    def extend(self, path: str, query: str) -> tuple[str, str]:
        """Return the path and query to send, given the registered ones."""
        if self.from_root:
            return self.path or "/", self.query
        joined = f"{query}&{self.query}" if query and self.query else query or self.query
        return path.rstrip("/") + self.path if self.path else path, joined

    def url_at(self, provider: HttpEndpoint) -> str:
        """Return the URL of this request at a provider."""
        path, query = self.extend(provider.path, provider.query)
        return f"{provider.origin}{path}?{query}" if query else provider.origin + path

    def redirect(self, provider: HttpEndpoint, location: str) -> str:
        """Return a redirect's location as an absolute URL.

        It is a `distributed://` one if it stays on the provider's origin, so that the client keeps its credentials.
        """
        try:
            absolute = urljoin(self.url_at(provider), location)
        except ValueError:
            return location  # the HTTP client reports it
        target = http_endpoint(absolute)
        if target is None or target.origin != provider.origin or target.authorization:
            return absolute
        parts = urlsplit(absolute)
        query = parts.query
        path = provider.relative(parts.path or "/")
        if path is None or (not path and provider.path.endswith("/")):
            name, separator, pairs = self.base.partition(";")
            url = name + FROM_ROOT + separator + pairs + (parts.path or "/")
        else:
            if provider.query and f"{query}&".startswith(f"{provider.query}&"):  # `url_at` adds it again
                query = query[len(provider.query) + 1 :]
            url = self.base + (path or (";" if query and ";" not in self.base else ""))
        return url + (f"?{query}" if query else "") + (f"#{parts.fragment}" if parts.fragment else "")

    def cookie_path(self, provider: HttpEndpoint, path: str) -> str:
        """Return the `Path` under which a client sends a cookie to the same pages as the provider's `path` does."""
        if path == "/" or not path.startswith("/"):
            return path
        service = self.base[self.base.index("/", len(PREFIX)) :]
        if ";" in service:  # it would end the attribute
            return "/"
        if (rest := provider.relative(path)) is not None:
            return service + rest
        covers_service = f"{provider.path}/".startswith(f"{path.rstrip('/')}/")
        return service if covers_service else service + FROM_ROOT + path


def is_service_url(url: str) -> bool:
    """Return whether a URL has the scheme `distributed`."""
    return url[: len(PREFIX)].lower() == PREFIX


@functools.lru_cache(4096)
def http_endpoint(url: str) -> HttpEndpoint | None:
    """Parse a provider's URL. Return None unless it is a valid HTTP URL."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        host = parts.hostname or ""
        ascii_host = host.encode("idna").decode()  # also rejects empty and overlong labels
        if parts.scheme in ("http", "https") and _HOST.fullmatch(ascii_host) and parts.port != 0:
            port = "" if parts.port in (None, DEFAULT_PORTS[parts.scheme]) else f":{parts.port}"
            origin = f"{parts.scheme}://{f'[{host}]' if ':' in host else host}{port}"
            login = unquote_to_bytes(f"{parts.username or ''}:{parts.password or ''}")
            authorization = f"Basic {base64.b64encode(login).decode()}" if login != b":" else ""
            path, query = quote(parts.path or "/", string.punctuation), quote(parts.query, string.punctuation)
            return HttpEndpoint(origin, ascii_host, path, query, authorization)
    return None


@functools.lru_cache(1024)
def _parse_base(base: str) -> ServiceQuery:
    authority, _, segment = base[len(PREFIX) :].partition("/")
    app = unquote(authority)
    if "xn--" in app:  # HTTP clients encode a non-ASCII host name
        with contextlib.suppress(UnicodeError):
            app = app.encode().decode("idna")
    name, _, pairs = segment.partition(";")
    service = check_name(unquote(name), "service", base)
    try:
        metadata = ServiceQuery.from_name(f"_?{pairs.replace(';', '&')}").metadata if pairs else ()
    except BadURL:
        raise BadURL(f"Invalid filter in {base!r}. Use Service;key=value;other=value/path?query") from None
    return ServiceQuery(check_name(app, "app", base), service, metadata)
