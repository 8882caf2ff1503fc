"""Translates cookies, as a reverse proxy does, because a client's jar compares them with the `distributed://` URL.

To a jar, the app is the host, and a service is a path. So a cookie with `Path=/` is stored with `Path=/Service`. But
that does not match `/Service;zone=eu/orders` or `/Service%2F/login`, and a transport cannot read its client's jar.
Each cookie therefore gets a *copy* with `Path=/`, whose name says where it belongs: `distributed|SERVICE|PATH|NAME`.
A jar sends the copies with every request, and they are removed or turned back here. The jar remains the only place
for a cookie's value, so clearing or saving it works as usual.
"""

from typing import NamedTuple
from urllib.parse import quote, unquote

from discovery.http.urls import HttpEndpoint, ServiceRequest

_COPY_PREFIX = "distributed|"


class CookieTranslator:
    """Rewrites the cookie headers of one client. Thread-safe.

    A jar only sends a `Secure` cookie to an `https://` URL. So the attribute is removed, and enforced here instead.

    Args:
        is_shared: whether a cookie with `Path=/` goes to every service of its app.
    """

    def __init__(self, *, is_shared: bool = False) -> None:
        self._is_shared = is_shared
        self._secure: dict[tuple[str | None, str, str], str] = {}
        """What an http:// provider may get of each cookie, by `_key`.

        - No entry: the cookie has never been `Secure`, so any value may be sent.
        - "": it was last set with `Secure`, so no value may be sent.
        - "name=value": it has since been set without `Secure`, so only this value may be sent.
        """

    def for_client(self, header: str, request: ServiceRequest, provider: HttpEndpoint) -> str:
        """Return a provider's `Set-Cookie` header as it applies to the request's `distributed://` URL."""
        cookie, path, is_secure, attributes = _parse(header, request, provider)
        name, value = _split(cookie)
        key = self._key(request, name)
        if is_secure:
            self._secure[key] = ""
        elif key in self._secure:
            self._secure[key] = f"{name}={value}"
        stored_path = "/" if self._is_for_whole_app(path) else request.cookie_path(provider, path)
        return ";".join([cookie, f" Path={stored_path}", *attributes])

    def copy_for_client(self, header: str, request: ServiceRequest, provider: HttpEndpoint) -> str:
        """Return the `Set-Cookie` header for a cookie's copy, or an empty string if it needs none."""
        cookie, path, _, attributes = _parse(header, request, provider)
        if self._is_for_whole_app(path):
            return ""
        copy = f"{_copy_prefix(request)}{quote(path, safe='')}|{cookie.strip()}"
        return ";".join([copy, " Path=/", *attributes])

    def for_provider(self, header: str, request: ServiceRequest, provider: HttpEndpoint) -> str:
        """Return a `Cookie` header with only what this provider may get. The result may be empty."""
        if not self._secure and _COPY_PREFIX not in header:
            return header
        sent = [part.strip() for part in header.split(";")]
        cookies = [cookie for cookie in sent if not cookie.startswith(_COPY_PREFIX)]
        restored = _from_copies(sent, request, provider)
        if not (request.has_filter or request.from_root):
            # The jar has matched the originals, which the user may have changed or deleted. Add only a cookie that a
            # namesake has displaced, as `Path=/` and the provider's registered path both become `Path=/Service`.
            unchanged = {_split(cookie)[0] for cookie in restored if cookie in cookies}
            restored = [cookie for cookie in restored if _split(cookie)[0] in unchanged]
        cookies += [cookie for cookie in restored if cookie not in cookies]
        if not provider.origin.startswith("https:"):
            cookies = [cookie for cookie in cookies if self._may_go_unencrypted(cookie, request)]
        return "; ".join(cookies)

    def _is_for_whole_app(self, path: str) -> bool:
        return self._is_shared and path == "/"

    def _may_go_unencrypted(self, cookie: str, request: ServiceRequest) -> bool:
        name, _ = _split(cookie)
        allowed = self._secure.get(self._key(request, name))
        return allowed is None or cookie == allowed

    def _key(self, request: ServiceRequest, name: str) -> tuple[str | None, str, str]:
        """Return a cookie's app, service and name. The service is empty if cookies are shared."""
        service = "" if self._is_shared else request.wanted.service
        return request.wanted.app, service, name


class _SetCookie(NamedTuple):
    """A provider's `Set-Cookie` header. `path` is a path at the provider, and `attributes` apply unchanged."""

    cookie: str
    path: str
    is_secure: bool
    attributes: list[str]


def _parse(header: str, request: ServiceRequest, provider: HttpEndpoint) -> _SetCookie:
    cookie, *attributes = header.split(";")
    page = _path_at(provider, request).partition(";")[0]  # a semicolon would end the `Path` that we write
    directory = page.rpartition("/")[0]
    path = directory or "/"  # the default, by RFC 6265
    is_secure = False
    kept = []
    for attribute in attributes:
        name, value = _split(attribute)
        if name.lower() == "secure":
            is_secure = True
        elif name.lower() == "path":
            if value.startswith("/"):
                path = value
        elif name.lower() == "domain" and _is_in_domain(provider.host, value):
            continue  # without the attribute, the cookie belongs to the app
        else:
            kept.append(attribute)
    return _SetCookie(cookie, path, is_secure, kept)


def _from_copies(sent: list[str], request: ServiceRequest, provider: HttpEndpoint) -> list[str]:
    """Return the cookies whose copies belong to this service and page, those with the longest path first."""
    prefix = _copy_prefix(request)
    page = _path_at(provider, request)
    found = []
    for copy in sent:
        if copy.startswith(prefix):
            quoted_path, _, cookie = copy.removeprefix(prefix).partition("|")
            path = unquote(quoted_path)
            if page == path or page.startswith(path.removesuffix("/") + "/"):
                found.append((path, cookie))
    found.sort(key=lambda pair: len(pair[0]), reverse=True)
    return [cookie for _, cookie in found]


def _copy_prefix(request: ServiceRequest) -> str:
    return f"{_COPY_PREFIX}{quote(request.wanted.service, safe='')}|"


def _path_at(provider: HttpEndpoint, request: ServiceRequest) -> str:
    path, _ = request.extend(provider.path, provider.query)
    return path


def _is_in_domain(host: str, domain: str) -> bool:
    domain = domain.lower().lstrip(".")
    return host == domain or host.endswith(f".{domain}")


def _split(pair: str) -> tuple[str, str]:
    name, _, value = pair.partition("=")
    return name.strip(), value.strip()
