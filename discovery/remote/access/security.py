"""IP access lists and TLS settings."""

import dataclasses
import functools
import ipaddress
import ssl
from pathlib import Path
from typing import Any, NoReturn

from discovery.errors import BadAccessRule
from discovery.remote.access.tls_files import ContextSource, ReloadedFiles

__all__ = ["TLS", "Access"]

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class Access:
    """An IP access list: `Access("deny all allow 127.0.0.1 allow 192.0.2.0/24")`, as one string or several.

    Rule order is irrelevant. The most specific matching rule wins, and `deny` wins a tie. An address that matches no
    rule is admitted only if the list has no `allow` rule.

    Unlike in DRb's ACL, `allow all deny X` therefore blocks X. Host names are not supported, because anyone controlling
    the DNS responses could gain access.

    Raises:
        BadAccessRule: a rule is malformed.
    """

    def __init__(self, *rules: str) -> None:
        words = " ".join(rules).split()
        if len(words) % 2:
            raise BadAccessRule(f"Invalid access list {' '.join(rules)!r}. Expected pairs of allow or deny and address")
        verbs = words[::2]
        sources = words[1::2]
        self._rules = [_parse_rule(verb, source) for verb, source in zip(verbs, sources, strict=True)]
        self._text = " ".join(words)

    def admits(self, host: str) -> bool:
        """Return whether the IPv4 or IPv6 address `host` may connect."""
        address = ipaddress.ip_address(host.partition("%")[0])
        if isinstance(address, ipaddress.IPv6Address):
            address = address.ipv4_mapped or address
        matching = [
            (prefix_length, is_deny)
            for prefix_length, is_deny, networks in self._rules
            if any(address in network for network in networks)
        ]
        if matching:
            _, is_denied = max(matching)  # the longest prefix, and among those a `deny`
            return not is_denied
        return all(is_deny for _, is_deny, _ in self._rules)

    def __repr__(self) -> str:
        return f"Access({self._text!r})"


def _parse_rule(verb: str, source: str) -> tuple[int, bool, list[Network]]:
    """Parse a rule into `(prefix length, is deny, networks)`. The length of `all` is -1, so any other rule beats it."""
    if verb not in ("allow", "deny"):
        raise BadAccessRule(f"Invalid access rule {verb!r}. Expected allow or deny")
    if source == "all":
        return -1, verb == "deny", [ipaddress.ip_network("0.0.0.0/0"), ipaddress.ip_network("::/0")]
    try:
        network = ipaddress.ip_network(source)
    except ValueError as exc:
        raise BadAccessRule(
            f"Invalid access rule {source!r} ({exc}). Expected an IP address, a network or all"
        ) from exc
    # IPv4 and IPv6 prefix lengths never compete, because an address only matches networks of its own family.
    return network.prefixlen, verb == "deny", [network]


@dataclasses.dataclass(frozen=True)
class TLS:
    """TLS settings, as paths of PEM files. The same settings work for servers and clients.

    Args:
        certificate: this side's certificate. Required for a server. A client presents it if set.
        key: the private key, if it is in a separate file.
        authority: the CA certificate. Required for a client, which verifies the server's certificate and host name.
            On a server it enables mutual TLS: only clients with a certificate signed by this CA are admitted.
        reload: make each new connection with the files that are then on disk. By default a server or client reads them
            once. While they are unusable, the last good ones stay in use, with one warning. Relative paths are made
            absolute immediately, and the key must have no passphrase. The result of `for_server` or `for_client` never
            reloads.
    """

    certificate: str | Path | None = None
    key: str | Path | None = None
    authority: str | Path | None = None
    reload: bool = dataclasses.field(default=False, kw_only=True)

    def __post_init__(self) -> None:
        if self.reload:  # the process may change its directory later
            for name in ("certificate", "key", "authority"):
                path = getattr(self, name)
                if path and not Path(path).is_absolute():
                    object.__setattr__(self, name, str(Path(path).absolute()))

    def __getstate__(self) -> dict[str, Any]:
        """Leave the loaded contexts out of pickles and copies."""
        return {name: value for name, value in vars(self).items() if name != "_reloaded_files"}

    @functools.cached_property
    def _reloaded_files(self) -> ReloadedFiles:
        """Shared by all users of these settings, so that they warn once, and a forked child has the last good files."""
        return ReloadedFiles(Path(path) for path in (self.certificate, self.key, self.authority) if path)

    def for_server(self) -> ssl.SSLContext:
        """Return a context for a server.

        Raises:
            ValueError: `certificate` is missing, or a file cannot be loaded.
        """
        if self.certificate is None:
            raise ValueError("A TLS server needs a certificate and its key. Pass TLS(certificate=…, key=…)")
        context = self._context(ssl.PROTOCOL_TLS_SERVER)
        if self.authority is not None:
            context.verify_mode = ssl.CERT_REQUIRED
        return context

    def for_client(self) -> ssl.SSLContext:
        """Return a context for a client.

        Raises:
            ValueError: `authority` is missing, or a file cannot be loaded.
        """
        if self.authority is None:
            raise ValueError("A TLS client needs the CA that signed the server's certificate. Pass TLS(authority=…)")
        return self._context(ssl.PROTOCOL_TLS_CLIENT)

    def _context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # `ConnectionPool.acquire` treats a readable idle connection as closed
        try:
            if self.certificate is not None:
                context.load_cert_chain(self.certificate, self.key, _refuse_passphrase if self.reload else None)
            if self.authority is not None:
                context.load_verify_locations(self.authority)
        except OSError as exc:  # includes SSLError; neither names the file
            raise ValueError(f"Cannot use {self}: {exc}") from exc
        return context


def _refuse_passphrase() -> NoReturn:
    """Replace OpenSSL's prompt on the terminal, which would block a connection after each renewal."""
    raise OSError("a key with a passphrase cannot be reloaded. Remove the passphrase, or turn reloading off")


def context_source(tls: TLS, load: ContextSource) -> ContextSource:
    """Return a function that gives the context for a new connection. `load` is `tls.for_server` or `tls.for_client`.

    Raises:
        ValueError: the files cannot be loaded. The returned function never raises it.
    """
    if tls.reload:
        files = tls._reloaded_files
        files.context(load)
        return lambda: files.context(load)
    context = load()
    return lambda: context


def client_tls(tls: TLS | None) -> TLS | None:
    """Return the TLS settings for a server's outgoing calls: its own if they include a CA, or else None."""
    return tls if tls is not None and tls.authority is not None else None
