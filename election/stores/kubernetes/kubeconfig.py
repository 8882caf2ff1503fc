"""Selects the cluster, user and namespace from kubeconfig files, by kubectl's rules, or from a pod's service account.

The official client's loader has other rules: for example, it takes `current-context` from the last file.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import yaml

from election.stores.kubernetes.leases import Json

_PATH_FIELDS = ("certificate-authority", "client-certificate", "client-key", "tokenFile")
_IMPERSONATION_FIELDS = ("as", "as-uid", "as-groups", "as-user-extra")


class BadKubeconfig(ValueError):
    """The configuration cannot be used. The message contains no credentials."""


@dataclass(frozen=True, slots=True)
class Context:
    """A kubeconfig context, with its `cluster` and `user` entries. Their paths are absolute."""

    name: str
    namespace: str
    cluster: Json = field(repr=False)
    user: Json = field(repr=False)

    @property
    def has_oidc_token(self) -> bool:
        """Whether the user logs in with the ID token of a legacy `auth-provider: oidc` entry."""
        return self.user.get("auth-provider", {}).get("name") == "oidc" and "token" not in self.user


def uses_tls(cluster: Json) -> bool:
    """Return whether a cluster's server is reached over HTTPS. One without a scheme is not."""
    return str(cluster["server"]).lower().startswith("https://")


def default_files() -> list[str]:
    """Return the files in `$KUBECONFIG`, or `~/.kube/config` if it is unset or empty."""
    listed = os.environ.get("KUBECONFIG") or "~/.kube/config"
    return [os.path.abspath(os.path.expanduser(path)) for path in listed.split(os.pathsep) if path]


def pod_context(directory: Path) -> Context:
    """Return the context of the service account that is mounted in `directory`. Raises OSError if there is none."""
    host = os.environ["KUBERNETES_SERVICE_HOST"]
    port = os.environ.get("KUBERNETES_SERVICE_PORT")
    if not (host and port):
        raise BadKubeconfig("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is empty")
    server = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    cluster = {"server": server, "certificate-authority": str(directory / "ca.crt")}
    return Context("", (directory / "namespace").read_text().strip(), cluster, {"tokenFile": str(directory / "token")})


def load_context(files: Sequence[str], name: str = "") -> Context:
    """Return the context `name`, or the current one. The first file to set a value wins. Some may be missing.

    Raises:
        BadKubeconfig: A file is malformed, or the context is incomplete.
        OSError: A file is unreadable.
    """
    found = {path: _read(path) for path in files if os.path.exists(path)}
    if not found:
        raise BadKubeconfig(f"{' and '.join(files) or 'the file'} not found")
    if not name:
        current_contexts = (config.get("current-context") for config in found.values())
        name = next(filter(None, current_contexts), "")
    if not name:
        raise BadKubeconfig("it has no current-context")
    context = _entry(found, "context", name)
    cluster = _entry(found, "cluster", context.get("cluster", ""))
    if not isinstance(cluster.get("server"), str):
        raise BadKubeconfig(f"the cluster {context['cluster']!r} has no server")
    # `kubectl proxy` serves plain HTTP and needs no user. Anywhere else, a missing user would mean anonymous access.
    user = _entry(found, "user", context["user"], required=uses_tls(cluster)) if "user" in context else {}
    if not uses_tls(cluster):  # like kubectl, send no credentials in plain text
        user = {key: value for key, value in user.items() if key in _IMPERSONATION_FIELDS}
    return Context(name, str(context.get("namespace", "default")), cluster, user)


def _read(path: str) -> Json:
    try:
        config = yaml.safe_load(Path(path).read_bytes()) or {}
    except (yaml.YAMLError, ValueError) as exc:  # the parser's message quotes the line, which may hold a token
        mark = getattr(exc, "problem_mark", None)
        where = f" (line {mark.line + 1})" if mark else ""
        raise BadKubeconfig(f"{path} is not valid YAML{where}") from None
    if not isinstance(config, dict):
        raise BadKubeconfig(f"{path} is not a kubeconfig")
    return config


def _entry(configs: dict[str, Json], kind: str, name: str, *, required: bool = True) -> Json:
    """Return the first definition of a context, cluster or user, without its empty fields."""
    for path, config in configs.items():
        definitions = config.get(f"{kind}s") or ()
        matches = [item for item in definitions if item.get("name") == name]
        if len(matches) > 1:
            raise BadKubeconfig(f"{path} defines the {kind} {name!r} twice")
        if matches:
            fields = matches[0].get(kind) or {}
            entry = {key: value for key, value in fields.items() if value}
            return _with_absolute_paths(entry, Path(path).parent)
    if required:
        raise BadKubeconfig(f"the {kind} {name!r} is not defined in {' or '.join(configs)}")
    return {}


def _with_absolute_paths(entry: Json, directory: Path) -> Json:
    """Resolve paths against the directory of the file that has the entry. A bare command is left to `$PATH`."""
    entry = entry | {key: str(directory / entry[key]) for key in _PATH_FIELDS if key in entry}
    command = entry.get("exec", {}).get("command") or ""
    if os.path.dirname(command):
        entry["exec"] = entry["exec"] | {"command": str(directory / command)}
    return entry
