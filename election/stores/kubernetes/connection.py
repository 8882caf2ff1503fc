"""Requests to the Leases of one namespace, through the official client's connection pool.

The pool is the same in every supported version of the client, unlike the generated API above it. By default it resends
writes and never times out, so its retries are off here and every request has a timeout.
"""

import base64
import contextlib
import http.client
import json
import os
import ssl
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from urllib.parse import unquote_to_bytes, urlencode, urlsplit

from kubernetes.client import Configuration
from kubernetes.client.rest import RESTClientObject
from kubernetes.config import load_kube_config_from_dict
from requests.utils import get_environ_proxies
from urllib3 import HTTPHeaderDict, HTTPResponse, Timeout
from urllib3.exceptions import HTTPError

from election.errors import StoreUnavailable
from election.stores.connections.ensemble import is_untrusted
from election.stores.kubernetes.leases import Json

SERVICE_ACCOUNT_DIRECTORY = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_REQUEST_ERRORS = (HTTPError, http.client.HTTPException, OSError)
_PARSE_ERRORS = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
_MIN_TOKEN_LENGTH = 6  # a shorter one is a placeholder, and would match ordinary words


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """The settings in a store URL. An empty string selects the default."""

    namespace: str
    kubeconfig: str
    context: str
    timeout: float

    @property
    def in_pod(self) -> bool:
        """Whether to use the pod's service account, rather than a kubeconfig."""
        return "KUBERNETES_SERVICE_HOST" in os.environ and not (self.kubeconfig or self.context)


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """A kubeconfig's `cluster` entry, the namespace to use, and the credentials in `tls` and `headers`."""

    entry: Json = field(repr=False)
    namespace: str
    tls: ssl.SSLContext
    headers: Sequence[tuple[str, str]] = field(repr=False)
    login_advice: str = ""
    """Added to the error if the API server does not accept the user."""

    @property
    def server(self) -> str:
        """The API server's URL."""
        return str(self.entry["server"]).rstrip("/")

    def redact(self, text: str) -> str:
        """Remove the token from a response, in case a proxy has echoed it."""
        secret = dict(self.headers).get("Authorization", "").partition(" ")[2]
        return text.replace(secret, "***") if len(secret) >= _MIN_TOKEN_LENGTH else text


def auth_provider_token(provider: Json) -> str:
    """Return the token of a user's legacy `auth-provider` entry other than OIDC. The client may refresh it."""
    # The client runs a provider only while it loads a kubeconfig, so give it the smallest one that has this entry.
    config = {
        "contexts": [{"name": "-", "context": {"cluster": "-", "user": "-"}}],
        "clusters": [{"name": "-", "cluster": {"server": ""}}],
        "users": [{"name": "-", "user": {"auth-provider": provider}}],
    }
    configuration = Configuration()
    load_kube_config_from_dict(config, "-", configuration, persist_config=False)
    for header in configuration.api_key.values():  # its key depends on the client's version
        return str(header).removeprefix("Bearer ")
    raise ValueError(f"{provider.get('name')} returned no token. Use an exec plugin instead")


def _proxy(cluster: ClusterAccess) -> str | None:
    """Return the proxy that kubectl would use. Each version of the client has other rules."""
    if "proxy-url" in cluster.entry:
        return str(cluster.entry["proxy-url"])
    server = urlsplit(cluster.server)
    if server.hostname in ("localhost", "127.0.0.1", "::1"):
        return None
    return get_environ_proxies(cluster.server).get(server.scheme)


def _set_proxy(configuration: Configuration, url: str | None) -> None:
    """Make the client use this proxy, or none. urllib3 would ignore the user and password in an HTTP proxy's URL."""
    configuration.proxy = url
    configuration.no_proxy = None
    if not url or url.startswith("socks"):
        return
    if "://" not in url:
        url = f"http://{url}"
    proxy = urlsplit(url)
    login, _, address = proxy.netloc.rpartition("@")
    configuration.proxy = f"{proxy.scheme}://{address}"
    if login:
        user, _, password = login.partition(":")
        pair = unquote_to_bytes(f"{user}:{password}")
        configuration.proxy_headers = {"Proxy-Authorization": f"Basic {base64.b64encode(pair).decode()}"}


def _pool_manager(configuration: Configuration) -> Any:
    try:
        return RESTClientObject(configuration).pool_manager
    except ImportError:
        raise StoreUnavailable(
            "A SOCKS proxy for Kubernetes needs PySocks. Run: pip install PySocks", permanent=True
        ) from None


class KubernetesConnection:
    """One HTTP connection, which opens on the first request. Not thread-safe."""

    def __init__(self, cluster: ClusterAccess, timeout: float) -> None:
        self.cluster = cluster
        self._timeout = Timeout(total=timeout)
        configuration = Configuration()
        configuration.host = cluster.server
        configuration.connection_pool_maxsize = 1  # the queue below would open a connection for each slot in turn
        configuration.verify_ssl = cluster.tls.check_hostname
        configuration.tls_server_name = cluster.entry.get("tls-server-name")
        with self.errors():
            _set_proxy(configuration, _proxy(cluster))
            self._pools = pools = _pool_manager(configuration)
        # The client's configuration takes only certificate files, so pass our TLS context straight to urllib3.
        pools.connection_pool_kw.update(ssl_context=cluster.tls, ca_certs=None)
        # urllib3's default queue has a lock, which Ctrl-C or a fork can leave locked.
        queue = staticmethod(lambda _size: SimpleQueue[Any]())
        pools.pool_classes_by_scheme = {
            scheme: type("Pool", (pool,), {"QueueCls": queue}) for scheme, pool in pools.pool_classes_by_scheme.items()
        }

    def send(
        self, method: str, path: str = "", *, body: object = None, query: Mapping[str, object] | None = None
    ) -> HTTPResponse:
        """Send one request, and return the unread response. Call it in `errors`.

        `path` is the name of a Lease, "" for the collection, or the absolute path of another resource.
        """
        if not path.startswith("/"):
            path = f"/apis/coordination.k8s.io/v1/namespaces/{self.cluster.namespace}/leases/{path}".rstrip("/")
        content_type = "application/json-patch+json" if method == "PATCH" else "application/json"
        headers = HTTPHeaderDict({"Accept": "application/json", "Content-Type": content_type, "User-Agent": "politics"})
        headers.extend(self.cluster.headers)
        url = self.cluster.server + path
        if query:
            url += f"?{urlencode(query)}"
        response: HTTPResponse = self._pools.urlopen(
            method,
            url,
            body=None if body is None else json.dumps(body).encode(),
            headers=headers,
            timeout=self._timeout,
            retries=False,
            redirect=False,
            preload_content=False,
        )
        return response

    @contextlib.contextmanager
    def errors(self) -> Iterator[None]:
        """Translate errors in a request, or in parsing its response, to `StoreUnavailable`."""
        try:
            yield
        except _REQUEST_ERRORS + _PARSE_ERRORS as exc:
            # The libraries wrap network errors in several verbose layers. Use the innermost message.
            cause: BaseException = exc
            while cause.__context__ is not None and isinstance(cause, HTTPError):
                cause = cause.__context__
            message = f"Kubernetes at {self.cluster.server}: {str(cause) or type(cause).__name__}"
            raise StoreUnavailable(self.cluster.redact(message), permanent=is_untrusted(exc)) from exc

    def close(self) -> None:
        """Close the connection."""
        pools = self._pools.pools
        for key in pools.keys():  # noqa: SIM118 - this container cannot be iterated
            pools[key].close()  # the client would leave that to the garbage collector
        self._pools.clear()
