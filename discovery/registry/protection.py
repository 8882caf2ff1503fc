"""Combines a registry's security settings: the shared key, the signing secret, the access list and TLS."""

import logging
from dataclasses import replace
from functools import partial

from discovery.addresses import is_loopback
from discovery.registry.settings import signing_secret
from discovery.remote.auth import KeySetting, configured_key
from discovery.remote.client import Client
from discovery.remote.security import TLS, Access, client_tls
from discovery.remote.server import Server

log = logging.getLogger("discovery")


class Protection:
    """What a registry signs, verifies and requires. See `Registry` for the arguments.

    Attributes:
        key: the shared key for calls, if any.
        signing_key: signs this process's announcements. Empty for none.
        required_signature: verifies received announcements. Empty to accept all, as during a rolling upgrade.
        ring_key: the key for the connection to a ring. It is optional, because a ring cannot forge a signature.
        client, server: create a `Client` or a `Server` with these settings.
    """

    def __init__(
        self, shared_key: KeySetting, secret: str | bytes | None, access: Access | None, tls: TLS | None
    ) -> None:
        self.key = key = configured_key(shared_key)
        secret = signing_secret(secret)
        self.signing_key = secret or (key.as_bytes() if key else b"")
        self.required_signature = self.signing_key if key and key.required else secret
        self.ring_key: KeySetting = replace(key, required=False) if key else ""
        self.client = partial(Client, tls=client_tls(tls), shared_key=key or "")
        self.server = partial(Server, access=access, tls=tls, shared_key=key or "")
        self._should_warn = not (access or (tls and tls.authority) or (key and key.required))

    def warn_if_exposed(self, server: Server) -> None:
        """Log once if any host on the network can call the services of `server`."""
        if self._should_warn and not is_loopback(server.bound):
            self._should_warn = False
            fix = (
                "Once every process has the shared key, remove POLITICS_SHARED_KEY_MODE or required=False"
                if self.key
                else "Set POLITICS_SHARED_KEY on all hosts, or POLITICS_INTERFACES=127.0.0.1 to stay on this one"
            )
            log.warning(
                "any host that reaches port %d can call and borrow this registry's services. %s", server.port, fix
            )
