"""Runs a kubeconfig's `exec` credential plugin.

The official client runs it without a time limit, and sends anonymous requests if it fails.

A credential plugin runs again after its token expires or is rejected, or a second after it fails. A request waits
`timeout` for it, plus five seconds at start-up, and it is killed after 30 seconds. On a terminal, the first login has
no limit.
"""

import atexit
import base64
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime

from election.errors import StoreUnavailable
from election.stores.kubernetes.kubeconfig import BadKubeconfig
from election.stores.kubernetes.leases import Json

KILL_AFTER_SECONDS = 30.0
"""How long a plugin may run, unless it can prompt the user on a terminal."""
MAX_MESSAGE_LENGTH = 400
MIN_SECRET_LENGTH = 12
"""Shorter arguments and variables of a plugin are assumed to be names, such as a profile, and stay in its messages."""
_CLUSTER_FIELDS = ("server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url", "disable-compression")
_LABELLED_SECRET = re.compile(r"(?i)(bearer |(?:token|secret|password)(?:=|[\"']: ?[\"']))[^\s\"']+")
_LONG_WORD = re.compile(r"[\w.+/~=-]{20,}")


@dataclass(frozen=True, slots=True)
class Credential:
    """A bearer token, a client certificate with its key (PEM), or both. `expires_at` is Unix time."""

    token: str = field(default="", repr=False)
    certificate: bytes = field(default=b"", repr=False)
    key: bytes = field(default=b"", repr=False)
    expires_at: float | None = None


def is_interactive(plugin: Json) -> bool:
    """Return whether the plugin may prompt the user."""
    return plugin.get("interactiveMode") != "Never" and os.isatty(0)


def run_plugin(plugin: Json, cluster: Json, ca: bytes, last_token: str) -> Credential:
    """Run the plugin that a user's `exec` entry describes. `last_token` is removed from its error output.

    Raises:
        BadKubeconfig: The entry is incomplete.
        StoreUnavailable: The plugin failed. The error is permanent only if the plugin cannot be started.
    """
    if not (plugin.get("command") and plugin.get("apiVersion")):
        raise BadKubeconfig("`exec` needs a command and an apiVersion")
    subject = f"The Kubernetes credential plugin {plugin['command']}"
    interactive = is_interactive(plugin)
    if plugin.get("interactiveMode") == "Always" and not interactive:
        raise StoreUnavailable(f"{subject} needs a terminal (interactiveMode: Always)", permanent=True)
    arguments = [str(argument) for argument in plugin.get("args") or ()]
    variables = {item["name"]: str(item.get("value") or "") for item in plugin.get("env") or ()}
    env = {**os.environ, **variables, "KUBERNETES_EXEC_INFO": _exec_info(plugin, cluster, ca, interactive)}
    try:
        # `which` searches our own PATH, as kubectl does, and finds `.cmd` files on Windows.
        done = _run([shutil.which(plugin["command"]) or plugin["command"], *arguments], env, interactive)
    except OSError as exc:
        advice = " ".join(str(plugin.get("installHint") or "Install it, or add it to PATH").split())
        raise StoreUnavailable(f"{subject} cannot be started: {exc.strerror}. {advice}", permanent=True) from None
    if done is None:
        raise StoreUnavailable(f"{subject} was killed after {KILL_AFTER_SECONDS:g} s. Check that kubectl can log in")
    if done.returncode:
        inputs = [text for text in (*arguments, *variables.values()) if len(text) >= MIN_SECRET_LENGTH]
        secrets = [last_token, *inputs, *re.findall(r'"token": ?"([^"]+)', done.stdout)]
        reason = without_secrets(done.stderr or "", secrets) or "Check that kubectl can log in"
        raise StoreUnavailable(f"{subject} failed with exit status {done.returncode}: {reason}")
    try:
        return _parse(done.stdout, plugin["apiVersion"])
    except ValueError, LookupError, TypeError, AttributeError:
        expected = f"an ExecCredential of {plugin['apiVersion']} with a token, or with a certificate and its key"
        raise StoreUnavailable(f"{subject} did not print {expected}") from None


def _exec_info(plugin: Json, cluster: Json, ca: bytes, interactive: bool) -> str:
    spec: Json = {"interactive": interactive}
    if plugin.get("provideClusterInfo"):
        extensions = {item["name"]: item.get("extension") for item in cluster.get("extensions", ())}
        spec["cluster"] = {key: cluster[key] for key in _CLUSTER_FIELDS if key in cluster}
        spec["cluster"]["config"] = extensions.get("client.authentication.k8s.io/exec")
        if ca:
            spec["cluster"]["certificate-authority-data"] = base64.b64encode(ca).decode()
    return json.dumps({"kind": "ExecCredential", "apiVersion": plugin["apiVersion"], "spec": spec}, default=str)


def _run(command: list[str], env: dict[str, str], interactive: bool) -> subprocess.CompletedProcess[str] | None:
    """Run a command, and return None if it takes too long. It is also killed if this process exits."""
    stdin = None if interactive else subprocess.DEVNULL
    stderr = None if interactive else subprocess.PIPE
    timeout = None if interactive else KILL_AFTER_SECONDS
    with subprocess.Popen(
        command, env=env, stdin=stdin, stdout=subprocess.PIPE, stderr=stderr, encoding="utf-8", errors="replace"
    ) as process:
        atexit.register(process.kill)
        try:
            output, errors = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            return None
        finally:
            atexit.unregister(process.kill)
    return subprocess.CompletedProcess(command, process.returncode, output, errors)


def _parse(output: str, version: str) -> Credential:
    message = json.loads(output)
    status = message["status"]
    token, certificate, key = (status.get(name) or "" for name in ("token", "clientCertificateData", "clientKeyData"))
    is_empty = not (token.strip() or certificate)
    has_half_a_pair = bool(certificate) != bool(key)
    if message["apiVersion"] != version or is_empty or has_half_a_pair:
        raise ValueError
    expiry = status.get("expirationTimestamp")
    expires_at = datetime.fromisoformat(expiry).timestamp() if expiry else None
    return Credential(token.strip(), certificate.encode(), key.encode(), expires_at)


def without_secrets(text: str, secrets: Iterable[str]) -> str:
    """Return the end of a program's message as one line, without `secrets` or anything that looks like a token."""
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        text = text.replace(secret, "***")
    text = _LABELLED_SECRET.sub(r"\1***", " ".join(text.split()))
    text = _LONG_WORD.sub(_mask_if_token, text)
    return text[-MAX_MESSAGE_LENGTH:]


def _mask_if_token(long_word: re.Match[str]) -> str:
    """Return a long word's replacement. One that contains a digit may be a token."""
    word = long_word[0]
    return "***" if re.search(r"\d", word) else word
