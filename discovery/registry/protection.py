"""Combines a registry's security settings: the shared key, the signing secret, the access list and TLS."""

from dataclasses import replace
from functools import partial

from discovery.addresses import is_loopback
from discovery.loggers import guarded_logger
from discovery.registry.settings import signing_secret
from discovery.remote.auth import MIN_KEY_BYTES, KeySetting, configured_key, spellings
from discovery.remote.client import Client
from discovery.remote.security import TLS, Access, client_tls
from discovery.remote.server import Server

log = guarded_logger("discovery")

WEAK_SECRET_PROBLEM = (
    f"a weak secret (under {MIN_KEY_BYTES} bytes) signs announcements instead of the shared key, so an outsider can "
    "guess it and forge services"
)
WEAK_SECRET_REMEDY = "remove secret= and POLITICS_SECRET on all hosts, so that the shared key signs"


class Protection:
    """What a registry signs, verifies and requires. See `Registry` for the arguments.

    Attributes:
        key: the shared key for calls, if any.
        signing_key: signs this process's announcements. Empty for none.
        accepted_keys: the keys that other processes may sign announcements with.
        required_signature: the keys of which one must have signed an announcement. This is `accepted_keys`, or an
            empty list to accept all announcements, as during a rolling upgrade.
        has_weak_secret: whether a short secret signs announcements in place of the shared key.
        ring_key: the key for the connection to a ring. It is optional, because a ring cannot forge a signature.
        client, server: create a `Client` or a `Server` with these settings.
    """

    def __init__(
        self, shared_key: KeySetting, secret: str | bytes | None, access: Access | None, tls: TLS | None
    ) -> None:
        self.key = key = configured_key(shared_key)
        secret = signing_secret(secret)
        is_key_required = key is not None and key.required
        if secret:
            self.signing_key = secret
            self.accepted_keys = spellings(secret)
        elif key:
            self.signing_key = key.as_bytes()
            self.accepted_keys = key.accepted
        else:
            self.signing_key = b""
            self.accepted_keys = []
        self.required_signature = self.accepted_keys if secret or is_key_required else []
        self.has_weak_secret = key is not None and 0 < len(secret) < MIN_KEY_BYTES
        if self.has_weak_secret:
            log.warning("%s: %s", WEAK_SECRET_PROBLEM, WEAK_SECRET_REMEDY)
        # Below, "" means no key. None would mean `$POLITICS_SHARED_KEY`, even if the caller has turned that off.
        self.ring_key: KeySetting = replace(key, required=False) if key else ""
        self.client = partial(Client, tls=client_tls(tls), shared_key=key or "")
        self.server = partial(Server, access=access, tls=tls, shared_key=key or "")
        verifies_certificates = bool(tls and tls.authority)
        self._should_warn = not (access or verifies_certificates or is_key_required)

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
