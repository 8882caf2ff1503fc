"""Translates cookies, as a reverse proxy does, because a client's jar compares them with the `distributed://` URL."""

from discovery.http.urls import HttpEndpoint, ServiceRequest


class CookieTranslator:
    """Rewrites the cookie headers of one client. Thread-safe.

    A jar only sends a `Secure` cookie to an `https://` URL. So the attribute is removed, and enforced here instead.
    """

    def __init__(self) -> None:
        # (app, name) of each cookie that has ever been secure -> its last `name=value` that was not, if any
        self._secure: dict[tuple[str | None, str], str] = {}

    def for_client(self, header: str, request: ServiceRequest, provider: HttpEndpoint) -> str:
        """Return a provider's `Set-Cookie` header as it applies to the request's `distributed://` URL."""
        cookie, *attributes = header.split(";")
        kept = [cookie]
        is_secure = False
        for attribute in attributes:
            name, value = _split(attribute)
            if name.lower() == "secure":
                is_secure = True
            elif name.lower() == "path":
                kept.append(f" {name}={request.cookie_path(provider, value)}")
            elif name.lower() != "domain" or not f".{provider.host}".endswith(f".{value.lower().lstrip('.')}"):
                kept.append(attribute)
        key = request.wanted.app, _split(cookie)[0]
        if is_secure or key in self._secure:
            self._secure[key] = "" if is_secure else "=".join(_split(cookie))
        return ";".join(kept)

    def for_provider(self, header: str, request: ServiceRequest, provider: HttpEndpoint) -> str:
        """Return a `Cookie` header without what this provider must not get. The result may be empty."""
        if not self._secure or provider.origin.startswith("https:"):
            return header
        cookies = [cookie.strip() for cookie in header.split(";")]
        app = request.wanted.app
        return "; ".join(cookie for cookie in cookies if self._secure.get((app, _split(cookie)[0])) in (None, cookie))


def _split(pair: str) -> tuple[str, str]:
    name, _, value = pair.partition("=")
    return name.strip(), value.strip()
