"""Translates cookies, as a reverse proxy does, because a client's jar compares them with the `distributed://` URL."""

from discovery.http.urls import HttpEndpoint, ServiceRequest


class CookieTranslator:
    """Rewrites the cookie headers of one client. Thread-safe.

    A jar only sends a `Secure` cookie to an `https://` URL. So the attribute is removed, and enforced here instead.
    """

    def __init__(self) -> None:
        self._secure: dict[tuple[str | None, str], str] = {}
        """What an http:// provider may get of each cookie, by (app, name).

        - No entry: the cookie has never been `Secure`, so any value may be sent.
        - "": it was last set with `Secure`, so no value may be sent.
        - "name=value": it has since been set without `Secure`, so only this value may be sent.
        """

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
            elif name.lower() == "domain" and _is_in_domain(provider.host, value):
                continue  # without the attribute, the cookie belongs to the app
            else:
                kept.append(attribute)
        cookie_name, cookie_value = _split(cookie)
        key = request.wanted.app, cookie_name
        if is_secure:
            self._secure[key] = ""
        elif key in self._secure:
            self._secure[key] = f"{cookie_name}={cookie_value}"
        return ";".join(kept)

    def for_provider(self, header: str, request: ServiceRequest, provider: HttpEndpoint) -> str:
        """Return a `Cookie` header without what this provider must not get. The result may be empty."""
        if not self._secure or provider.origin.startswith("https:"):
            return header
        kept = []
        for part in header.split(";"):
            cookie = part.strip()
            name, _ = _split(cookie)
            allowed = self._secure.get((request.wanted.app, name))
            if allowed is None or cookie == allowed:
                kept.append(cookie)
        return "; ".join(kept)


def _is_in_domain(host: str, domain: str) -> bool:
    domain = domain.lower().lstrip(".")
    return host == domain or host.endswith(f".{domain}")


def _split(pair: str) -> tuple[str, str]:
    name, _, value = pair.partition("=")
    return name.strip(), value.strip()
