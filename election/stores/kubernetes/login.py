"""Turns a kubeconfig context into credentials, and caches them until they expire or the API server rejects them."""

import base64
import contextlib
import math
import ssl
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import quote

from election.clock import uptime
from election.errors import StoreUnavailable
from election.runtime.forks import ProcessLocal, no_fork
from election.runtime.signals import is_from_signal_handler
from election.stores.kubernetes import connection
from election.stores.kubernetes.connection import ClusterAccess, ClusterSettings, auth_provider_token
from election.stores.kubernetes.kubeconfig import (
    BadKubeconfig,
    Context,
    default_files,
    load_context,
    pod_context,
    uses_tls,
)
from election.stores.kubernetes.leases import Json
from election.stores.kubernetes.plugin import Credential, is_interactive, run_plugin, without_secrets

FIRST_LOGIN_SECONDS = 5.0
"""How much longer than `timeout` a process waits for its first credential. No lease depends on it yet."""
RETRY_SECONDS = 1.0
"""How long a plugin's failure, or a credential that was already rejected, is reused before the plugin runs again."""
TOKEN_FILE_SECONDS = 60.0
"""How often a token file is read. The kubelet rotates a token long before it expires."""
EXPIRED_CREDENTIAL_SECONDS = 10.0
"""How long a credential is used if it has expired on arrival, which suggests that the local clock is ahead."""
OIDC_ADVICE = (
    "politics does not refresh the token of `auth-provider: oidc`. Run any kubectl command to refresh it, "
    "or use an exec plugin such as kubelogin"
)
PLAIN_HTTP_ADVICE = "Credentials are never sent over plain HTTP. Use an https:// server in the kubeconfig"


@dataclass(slots=True)
class _Attempt:
    """One login, which all threads share. Times are `uptime`."""

    patient_until: float = 0.0
    """Requests wait for the login until then, even if that exceeds their timeout."""
    done: threading.Event = field(default_factory=threading.Event)
    """Set by `Login._log_in` once `access` or `error` holds the outcome."""
    access: ClusterAccess | None = None
    error: StoreUnavailable | None = None
    credential: Credential = field(default_factory=Credential)
    """The newest credential. An attempt starts with the previous attempt's, and keeps it if it fails."""
    reuse_until: float = 0.0
    """When a finished attempt is replaced, whether it succeeded or failed. `Login.reject` brings this forward."""
    rejected: bool = False
    """Whether the API server is known to have rejected `credential`.

    `Login.reject` sets it. So does `Login._log_in`, if a plugin returns the previous attempt's rejected credential.
    """

    def has_expired(self) -> bool:
        return self.done.is_set() and uptime() >= self.reuse_until


@dataclass(slots=True)
class _ProcessState:
    lock: threading.Lock = field(default_factory=threading.Lock)
    attempt: _Attempt | None = None


class Login:
    """The credentials of one store. Thread-safe.

    The context is selected when the store is opened, so `kubectl config use-context` never moves a running process.
    """

    def __init__(self, settings: ClusterSettings) -> None:
        self._settings = settings
        self._files = [settings.kubeconfig] if settings.kubeconfig else default_files()
        self._context: Context | None = None
        with contextlib.suppress(StoreUnavailable):  # the first request reports it
            self._load_context()
        self._state = ProcessLocal(_ProcessState)

    def access(self) -> ClusterAccess:
        """Return current credentials. A plugin that outlasts the timeout keeps running, for a later request.

        Raises:
            StoreUnavailable: The configuration is invalid (permanent), or the plugin has failed or is still running.
        """
        attempt = self._current_attempt()
        seconds = max(self._settings.timeout, attempt.patient_until - uptime())
        timeout = None if seconds == math.inf else seconds
        if not attempt.done.wait(timeout):
            raise StoreUnavailable("The Kubernetes credential plugin is still running. Check that kubectl can log in")
        if attempt.access is None:
            permanent = attempt.error is not None and attempt.error.permanent
            raise StoreUnavailable(str(attempt.error), permanent=permanent)
        return attempt.access

    def reject(self, access: ClusterAccess) -> None:
        """Make a later request load the kubeconfig and the credentials again, because `access` did not work.

        After a first rejection, the next request does so. If a plugin has returned the same credential and it is
        rejected again, it stays in use for `RETRY_SECONDS`. Otherwise every request would run the plugin.
        """
        attempt = self._state.get().attempt
        if attempt and attempt.access is access:
            is_first_rejection = not attempt.rejected
            if is_first_rejection:
                attempt.reuse_until = 0.0
            elif attempt.reuse_until > uptime() + RETRY_SECONDS:
                attempt.reuse_until = uptime() + RETRY_SECONDS
            attempt.rejected = True

    def _current_attempt(self) -> _Attempt:
        """Return the attempt that is running or can still be reused, or else start one."""
        state = self._state.get()
        previous = state.attempt
        if previous is not None and not previous.has_expired():
            return previous

        ours = self._prepare(previous)  # outside the lock, because it may read files
        with state.lock:
            latest = state.attempt
            if latest is not None and latest is not previous:
                return latest  # another thread has replaced `previous` in the meantime, so share its attempt
            state.attempt = ours
        self._start(ours, previous or _Attempt())
        return ours

    def _prepare(self, previous: _Attempt | None) -> _Attempt:
        """Return a new attempt. Read the configuration first, unless the previous credential has merely expired."""
        if previous:
            if previous.rejected or previous.error:
                self._load_context()
            return _Attempt()

        # Only the first login of a process may take longer than the timeout.
        user = self._load_context().user
        if "exec" in user and is_interactive(user["exec"]):  # the plugin may prompt the user
            return _Attempt(patient_until=math.inf)
        return _Attempt(patient_until=uptime() + self._settings.timeout + FIRST_LOGIN_SECONDS)

    def _load_context(self) -> Context:
        """Read the configuration. A reload keeps the context's name and the namespace of the first load."""
        with self._configuration_errors():
            if self._settings.in_pod:
                context = pod_context(connection.SERVICE_ACCOUNT_DIRECTORY)
            else:
                name = self._context.name if self._context else self._settings.context
                context = load_context(self._files, name)
        first = self._context or context
        self._context = replace(context, namespace=self._settings.namespace or first.namespace)
        return self._context

    def _start(self, attempt: _Attempt, previous: _Attempt) -> None:
        """Log in. A plugin may be slow, so it runs on a thread that requests can stop waiting for."""
        context = self._context
        assert context  # `_prepare` has loaded it, for this attempt or an earlier one
        attempt.credential = previous.credential
        if not _has_plugin(context):
            self._log_in(attempt, context, previous)
            return
        try:
            name = "politics-kubernetes-login"
            threading.Thread(target=self._log_in, args=(attempt, context, previous), name=name, daemon=True).start()
        except BaseException:
            attempt.error = StoreUnavailable("Cannot start a thread for the Kubernetes credential plugin")
            attempt.done.set()
            raise

    def _log_in(self, attempt: _Attempt, context: Context, previous: _Attempt) -> None:
        """Complete `attempt`, which replaces `previous`.

        If a plugin fails, requests get its error for `RETRY_SECONDS`, because running it is costly. Without a plugin,
        the next request tries again.
        """
        has_plugin = _has_plugin(context)
        # Waiting threads get this error if an unexpected exception, such as Ctrl-C, ends the login.
        attempt.error = StoreUnavailable("Loading the Kubernetes credentials was interrupted")
        try:
            with self._configuration_errors():
                ca = _file_or_data(context.cluster, "certificate-authority")
                credential = _credential(context, ca, previous.credential.token)
                tls = _tls_context(context.cluster, ca, credential)
                headers = _headers(context.user, credential.token)
                advice = _login_advice(context)
            attempt.access = ClusterAccess(context.cluster, context.namespace, tls, headers, advice)
            attempt.error = None
            was_rejected_before = previous.rejected and previous.credential == credential
            attempt.rejected = has_plugin and was_rejected_before  # makes `reject` pause before the plugin's next run
            attempt.credential = credential
            lifetime = math.inf if credential.expires_at is None else credential.expires_at - time.time()
            if lifetime <= 0:
                lifetime = EXPIRED_CREDENTIAL_SECONDS
            attempt.reuse_until = uptime() + lifetime
        except StoreUnavailable as exc:
            attempt.error = exc
            pause = RETRY_SECONDS if has_plugin else 0
            attempt.reuse_until = uptime() + pause
        finally:
            attempt.done.set()

    @contextlib.contextmanager
    def _configuration_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError, LookupError, TypeError, AttributeError) as exc:
            # Other messages can quote a field's value.
            reason = exc if isinstance(exc, BadKubeconfig | OSError) else "a field is missing or has the wrong type"
            if self._settings.in_pod:
                source = "the pod's service account"
                advice = "Set automountServiceAccountToken: true"
            else:
                source = "the kubeconfig"
                advice = "Outside a pod, use kubernetes://NAMESPACE?kubeconfig=PATH&context=NAME"
            raise StoreUnavailable(f"Cannot load {source}: {reason}. {advice}", permanent=True) from None


def _has_plugin(context: Context) -> bool:
    return "exec" in context.user or "auth-provider" in context.user


def _credential(context: Context, ca: bytes, last_token: str) -> Credential:
    """Return the user's credential. As in kubectl, a plugin runs only if the entry has no credential of its own."""
    user = context.user
    certificate = _file_or_data(user, "client-certificate")
    key = _file_or_data(user, "client-key")
    if "tokenFile" in user:
        return Credential(_token_from_file(user), certificate, key, time.time() + TOKEN_FILE_SECONDS)
    if context.has_oidc_token:
        # Many issuers accept a refresh token only once. Using it without saving its successor would log kubectl out.
        token = user["auth-provider"].get("config", {}).get("id-token")
        if not token:
            raise StoreUnavailable(f"The kubeconfig has no id-token. {OIDC_ADVICE}", permanent=True)
        return Credential(token, certificate, key)
    if "auth-provider" in user and "token" not in user:
        try:
            return Credential(auth_provider_token(user["auth-provider"]), certificate, key)
        except Exception as exc:  # the client and its OAuth libraries raise many classes
            if is_from_signal_handler(exc):
                raise
            reason = without_secrets(str(exc), [last_token])
            raise StoreUnavailable(f"The kubeconfig's auth-provider failed: {reason}") from None
    has_own_credential = bool(certificate) or "token" in user or "username" in user
    if "exec" in user and not has_own_credential:
        return run_plugin(user["exec"], context.cluster, ca, last_token)
    return Credential(user.get("token", "").strip(), certificate, key)


def _token_from_file(user: Json) -> str:
    """Return the token in the user's `tokenFile`, or else the entry's own `token`."""
    try:
        token = Path(user["tokenFile"]).read_text().strip()
        if not token:
            raise BadKubeconfig(f"{user['tokenFile']} is empty")
    except (OSError, BadKubeconfig) as exc:
        if is_from_signal_handler(exc):
            raise
        if "token" not in user:
            raise
        token = user["token"]
    return token


def _login_advice(context: Context) -> str:
    """Return what to do if the API server does not accept this context's user, or "" if there is no special advice."""
    if not uses_tls(context.cluster):
        return PLAIN_HTTP_ADVICE
    return OIDC_ADVICE if context.has_oidc_token else ""


def _file_or_data(entry: Json, name: str) -> bytes:
    if f"{name}-data" in entry:
        try:
            return base64.b64decode(entry[f"{name}-data"])
        except ValueError:
            raise BadKubeconfig(f"{name}-data is not base64") from None
    return Path(entry[name]).read_bytes() if name in entry else b""


def _headers(user: Json, token: str) -> list[tuple[str, str]]:
    """Return the headers that authenticate the user, and that impersonate another one if the entry has `as`."""
    headers = []
    if token:
        headers.append(("Authorization", f"Bearer {token}"))
    elif "username" in user:
        pair = f"{user['username']}:{user.get('password', '')}"
        headers.append(("Authorization", f"Basic {base64.b64encode(pair.encode()).decode()}"))
    if "as" in user:
        headers.append(("Impersonate-User", user["as"]))
    if "as-uid" in user:
        headers.append(("Impersonate-Uid", user["as-uid"]))
    headers += [("Impersonate-Group", group) for group in user.get("as-groups", ())]
    for key, values in user.get("as-user-extra", {}).items():
        headers += [(f"Impersonate-Extra-{quote(key, safe='')}", value) for value in values]
    if not all(value.isprintable() for _, value in headers):  # http.client's error would quote the value
        raise BadKubeconfig("the token or user name contains a line break or another control character")
    return [(name, value.encode().decode("latin-1")) for name, value in headers]  # http.client sends Latin-1


def _tls_context(cluster: Json, ca: bytes, credential: Credential) -> ssl.SSLContext:
    """Load the certificates once. urllib3's own context would reject the CAs of many clusters."""
    with no_fork:
        context = ssl.create_default_context(cadata=ca.decode("ascii", "ignore") or None)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if cluster.get("insecure-skip-tls-verify"):
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if credential.certificate:
        with tempfile.TemporaryDirectory() as directory, no_fork:  # `ssl` loads a key only from a file
            chain = Path(directory, "client.pem")
            chain.write_bytes(credential.certificate + b"\n" + credential.key)
            try:
                context.load_cert_chain(chain, password="")
            except ssl.SSLError:
                raise BadKubeconfig("the client certificate or its key is missing or invalid") from None
    return context
