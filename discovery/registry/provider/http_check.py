"""The request of an HTTP health check. It follows redirects as any client does, but never uses a proxy."""

import base64
import ssl
import string
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection, IncompleteRead, responses
from os import PathLike, fsdecode
from pathlib import Path
from urllib import request
from urllib.error import HTTPError, URLError
from urllib.parse import SplitResult, quote, unquote_to_bytes, urlsplit

from discovery.errors import BadURL
from discovery.registry.local_urls import local_url
from discovery.registry.provider.check_results import Failure, failure_of_error
from discovery.remote.access.tls_files import ReloadedFiles

MAX_BODY_BYTES = 1 << 20
"""How much of a response is read. Servers log an error if the client hangs up earlier."""
MAX_INTERIM_RESPONSES = 100
_ENDLESS_TYPES = ("text/event-stream", "multipart/x-mixed-replace")
_WRONG_HOST_STATUSES = (400, 421)
"""How servers reject a `Host` header, as Django does if it is not in `ALLOWED_HOSTS`."""
_HEADERS = {"User-Agent": "politics-health-check", "Accept": "*/*"}


class HTTPCheck:
    """Sends a GET request to `address`, and verifies HTTPS servers with the CA file `authority` or the system's CAs.

    When verification fails, it reads `authority` again. If the file has changed, it repeats the request immediately.

    Raises:
        BadURL: `authority` cannot be loaded.
    """

    def __init__(self, address: SplitResult, timeout: float, authority: str | PathLike[str] | None) -> None:
        self._address = address
        self._timeout = timeout
        self._url = _without_credentials(address)._replace(
            path=quote(address.path, safe=string.punctuation), query=quote(address.query, safe=string.punctuation)
        )
        self._authority = _Authority(authority)

    def __call__(self) -> Failure | None:
        """Return why the response is a failure, or None. Raises `OSError` or `HTTPException`."""
        hops = _Hops(self._address)
        opener = request.OpenerDirector()
        # Unlike `build_opener`, this list has no handler for proxies, files or FTP.
        for handler in (
            hops,
            _Connector(self._authority),
            request.UnknownHandler(),
            request.HTTPCookieProcessor(),
            request.HTTPErrorProcessor(),
            request.HTTPRedirectHandler(),
            request.HTTPDefaultErrorHandler(),
        ):
            opener.add_handler(handler)
        try:
            reason = self._get(opener, hops)
            failure = Failure(reason) if reason else None
        except (OSError, HTTPException) as exc:
            error = exc
            if isinstance(exc, URLError) and isinstance(exc.reason, OSError):  # urllib wraps a socket's error
                error = exc.reason
            if not hops.was_redirected:
                raise error from None
            failure = failure_of_error(error)
        if failure and hops.was_redirected:
            detail = f"redirected to {hops.urls[-1]} and then {failure.detail or failure.reason}"
            return Failure(f"{failure.reason}, after a redirect", detail)
        return failure

    def _get(self, opener: request.OpenerDirector, hops: "_Hops") -> str:
        try:
            response = opener.open(request.Request(self._url.geturl(), headers=_HEADERS), timeout=self._timeout)
        except HTTPError as exc:
            with exc:
                status = f"HTTP {exc.code} {responses.get(exc.code, '')}".rstrip()  # the server's phrase may be secret
                if exc.code in _WRONG_HOST_STATUSES:
                    return f"{status} {_explain_host(hops.urls[-1])}"
                if exc.code not in range(300, 400):
                    return status
                if "Location" in exc.headers:
                    return f"HTTP {exc.code}, a redirect loop or an invalid redirect"
                return ""  # not a redirect, e.g. 304 Not Modified
        with response:
            if response.headers.get_content_type() not in _ENDLESS_TYPES:
                body = response.read(MAX_BODY_BYTES)
                if response.length and len(body) < MAX_BODY_BYTES:  # `length` counts the bytes that are still due
                    raise IncompleteRead(body, response.length)
        return ""


class _Authority:
    """The CAs that a check trusts: those in `file`, or the system's. Raises `BadURL` if they cannot be loaded."""

    def __init__(self, file: str | PathLike[str] | None) -> None:
        try:
            if file == "":
                raise FileNotFoundError("its name is empty")
            path = None if file is None else Path(fsdecode(file)).absolute()
            self._files = ReloadedFiles([path] if path else [])
            self._load = partial(_load_context, path)
            self.context = self._files.context(self._load)
        except OSError as exc:
            raise BadURL(f"Cannot load the CA file {str(file)!r} for the health check: {exc}") from exc

    def reload(self) -> bool:
        """Read the file again, and return whether that has replaced `context`."""
        previous = self.context
        self.context = self._files.context(self._load)
        return self.context is not previous


def _load_context(authority: Path | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=authority)
    if authority is not None:  # like `TLS`, accept hand-made certificates
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


class _FinalResponse(HTTPResponse):
    """Skips interim responses, such as `103 Early Hints`. The standard library skips only `100 Continue`."""

    def begin(self) -> None:
        for _ in range(MAX_INTERIM_RESPONSES):
            super().begin()
            if self.status not in range(102, 200):
                return
            self.headers = None  # type: ignore[assignment]  # otherwise `begin` reads nothing
        raise HTTPException(f"more than {MAX_INTERIM_RESPONSES} interim responses")


class _Connection(HTTPConnection):
    response_class = _FinalResponse


class _SecureConnection(HTTPSConnection):
    response_class = _FinalResponse


class _Connector(request.HTTPSHandler, request.HTTPHandler):
    """Opens HTTP and HTTPS URLs, and waits for the final response."""

    def __init__(self, authority: _Authority) -> None:
        super().__init__(context=authority.context)
        self._authority = authority

    def http_open(self, hop: request.Request) -> HTTPResponse:
        return self.do_open(_Connection, hop)

    def https_open(self, hop: request.Request) -> HTTPResponse:
        try:
            return self.do_open(_SecureConnection, hop, context=self._authority.context)
        except URLError as exc:
            if isinstance(exc.reason, ssl.SSLCertVerificationError) and self._authority.reload():
                return self.do_open(_SecureConnection, hop, context=self._authority.context)
            raise


class _Hops(request.BaseHandler):
    """Records the URLs that one check requests, and sends the credentials in `address` to its own server only."""

    def __init__(self, address: SplitResult) -> None:
        self.urls: list[str] = []  # without queries, which may hold secrets
        self._address = address

    @property
    def was_redirected(self) -> bool:
        return len(self.urls) > 1

    def http_request(self, hop: request.Request) -> request.Request:
        """Prepare a request. urllib finds this hook by its name, and calls it again for each redirect."""
        first = self._address
        target = _without_credentials(urlsplit(hop.full_url))
        hop.full_url = target.geturl()
        self.urls.append(target._replace(query="", fragment="").geturl())
        host = first.hostname
        is_upgrade = _origin(first) == (host, "http", 80) and _origin(target) == (host, "https", 443)
        if first.username is not None and (_origin(target) == _origin(first) or is_upgrade):
            credentials = base64.b64encode(unquote_to_bytes(f"{first.username}:{first.password or ''}"))
            hop.add_unredirected_header("Authorization", f"Basic {credentials.decode()}")
        return hop

    https_request = http_request


def _explain_host(url: str) -> str:
    """Return the `Host` that a request for `url` has, and advice that is short enough to be announced."""
    local = local_url(url)
    if local and local.wildcard:  # allowing it would pass the check, but clients send another one
        advice = "Register this host's name, and allow it there"
    else:
        advice = "Does the server allow that host?"
    return f"for Host {urlsplit(url).netloc}. {advice}"


def _origin(url: SplitResult) -> tuple[str | None, str, int]:
    default_port = 443 if url.scheme == "https" else 80
    return url.hostname, url.scheme, url.port or default_port


def _without_credentials(url: SplitResult) -> SplitResult:
    return url._replace(netloc=url.netloc.rpartition("@")[2])
