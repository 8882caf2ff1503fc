"""Requests to the Leases of one namespace, through the official client.

The client loads and refreshes the credentials. By default it also resends writes and never times out, so its retries
are off here and every request has a timeout.
"""

import contextlib
import http.client
import os
import ssl
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from kubernetes.client import ApiClient, ApiException, Configuration
from kubernetes.config import ConfigException, list_kube_config_contexts, load_kube_config
from kubernetes.config.incluster_config import InClusterConfigLoader
from urllib3 import HTTPResponse
from urllib3.exceptions import HTTPError

from election.errors import StoreUnavailable
from election.runtime.forks import no_fork
from election.stores.access import tls_context
from election.stores.ensemble import is_untrusted

SERVICE_ACCOUNT_DIRECTORY = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_REQUEST_ERRORS = (ApiException, ConfigException, HTTPError, http.client.HTTPException, OSError)
_PARSE_ERRORS = (ValueError, LookupError, TypeError, AttributeError)


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """The settings in a store URL. An empty string selects the default."""

    namespace: str
    kubeconfig: str
    context: str
    timeout: float


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """The address of an API server, the credentials for it, and the namespace to use."""

    configuration: Any
    tls: ssl.SSLContext
    namespace: str


def load_cluster(settings: ClusterSettings) -> ClusterAccess:
    """Load the pod's service account, or a kubeconfig if the URL selects one or this is not a pod.

    Raises:
        StoreUnavailable: The credentials are missing or invalid. The error is permanent.
    """
    in_pod = "KUBERNETES_SERVICE_HOST" in os.environ and not (settings.kubeconfig or settings.context)
    configuration = Configuration(retries=False)
    try:
        namespace = _load_service_account(configuration) if in_pod else _load_kubeconfig(configuration, settings)
        return ClusterAccess(configuration, _tls_context(configuration), settings.namespace or namespace)
    except Exception as exc:  # the client and its YAML parser raise many classes
        source, advice = (
            ("the pod's service account", "Set automountServiceAccountToken: true")
            if in_pod
            else ("the kubeconfig", "Outside a pod, use kubernetes://NAMESPACE?kubeconfig=PATH&context=NAME")
        )
        raise StoreUnavailable(f"Cannot load {source}: {str(exc).rstrip('.')}. {advice}", permanent=True) from exc


def _load_service_account(configuration: Any) -> str:
    token, ca, namespace = (SERVICE_ACCOUNT_DIRECTORY / name for name in ("token", "ca.crt", "namespace"))
    InClusterConfigLoader(str(token), str(ca)).load_and_set(configuration)  # rereads the token every minute
    return namespace.read_text().strip()


def _load_kubeconfig(configuration: Any, settings: ClusterSettings) -> str:
    path = settings.kubeconfig or os.environ.get("KUBECONFIG")
    load_kube_config(path, settings.context or None, configuration, persist_config=False)
    if settings.namespace:
        return settings.namespace
    contexts, current = list_kube_config_contexts(path)
    selected = next((context for context in contexts if context["name"] == settings.context), current)
    return str(selected["context"].get("namespace", "default"))


def _tls_context(configuration: Any) -> ssl.SSLContext:
    """Load the certificates once. urllib3's own context would reject the CAs of many clusters on Python 3.13."""
    context = tls_context(configuration.ssl_ca_cert)
    context.check_hostname = bool(configuration.verify_ssl)
    if configuration.cert_file:
        with no_fork:
            context.load_cert_chain(configuration.cert_file, configuration.key_file)
    return context


class KubernetesConnection:
    """One HTTP connection, which opens on the first request. Not thread-safe."""

    def __init__(self, cluster: ClusterAccess, timeout: float) -> None:
        self.cluster, self._timeout = cluster, timeout
        self._client = ApiClient(cluster.configuration)
        self._client.user_agent = "politics"
        pools = self._client.rest_client.pool_manager
        pools.connection_pool_kw.update(ssl_context=cluster.tls, ca_certs=None, cert_file=None, key_file=None)
        # urllib3's default queue has a lock, which Ctrl-C or a fork can leave locked.
        queue = staticmethod(lambda _size: SimpleQueue[Any]())
        pools.pool_classes_by_scheme = {
            scheme: type("Pool", (pool,), {"QueueCls": queue}) for scheme, pool in pools.pool_classes_by_scheme.items()
        }

    def send(
        self, method: str, lease: str = "", *, body: object = None, query: Mapping[str, object] | None = None
    ) -> HTTPResponse:
        """Send one request for a Lease, or for the collection, and return the unread response. Call it in `errors`."""
        content_type = "application/json-patch+json" if method == "PATCH" else "application/json"
        request = self._client.param_serialize(
            method,
            f"/apis/coordination.k8s.io/v1/namespaces/{self.cluster.namespace}/leases/{lease}".rstrip("/"),
            query_params=list((query or {}).items()),
            header_params={"Accept": "application/json", "Content-Type": content_type},
            body=body,
            auth_settings=["BearerToken"],
        )
        response: HTTPResponse = self._client.call_api(*request, _request_timeout=self._timeout).response
        return response

    @contextlib.contextmanager
    def errors(self) -> Iterator[None]:
        """Translate errors in a request, or in parsing its response, to `StoreUnavailable`."""
        try:
            yield
        except _REQUEST_ERRORS + _PARSE_ERRORS as exc:
            # The libraries wrap network errors in several verbose layers. Use the innermost message.
            cause: BaseException = exc
            while cause.__context__ is not None and isinstance(cause, ApiException | HTTPError):
                cause = cause.__context__
            message = f"Kubernetes at {self.cluster.configuration.host}: {str(cause) or type(cause).__name__}"
            raise StoreUnavailable(message, permanent=is_untrusted(exc)) from exc

    def close(self) -> None:
        """Close the connection."""
        pools = self._client.rest_client.pool_manager.pools
        for key in pools.keys():  # noqa: SIM118 - this container cannot be iterated
            pools[key].close()  # the client would leave that to the garbage collector
        self._client.close()
