"""Mutual authentication of RPC connections with a shared key.

This is HMAC-SHA256 challenge-response, as in `multiprocessing.connection`. The key is never sent:

    server -> client   GREETING      server nonce
    client -> server   AUTHENTICATE  client nonce, HMAC(key, "client" + both nonces)
    server -> client   RESULT        HMAC(key, "server" + both nonces)

The role in each proof prevents reflection. Older clients ignore the greeting's body and send a call instead.
"""

import hmac
import os
import secrets
from dataclasses import dataclass, field

from discovery.errors import BadSharedKey
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Kind, Message
from election.variables import OBVIOUS_VARIABLE

MIN_KEY_BYTES = 16
NONCE_BYTES = 32


@dataclass(frozen=True)
class SharedKey:
    """A key that processes must prove before they can register, call or borrow.

    `shared_key="..."` is short for `shared_key=SharedKey("...")`.

    Args:
        key: a random string of at least 16 bytes, the same on every host.
        required: set this to False during a rolling upgrade, to also accept processes that have no key yet.

    Raises:
        BadSharedKey: the key is too short.
    """

    key: str | bytes = field(repr=False)
    required: bool = True

    def __post_init__(self) -> None:
        if not isinstance(self.key, str | bytes) or len(self.as_bytes()) < MIN_KEY_BYTES:
            raise BadSharedKey(f"A shared key needs at least {MIN_KEY_BYTES} bytes. Create one: openssl rand -hex 32")

    def as_bytes(self) -> bytes:
        """Return the key."""
        return self.key.encode(errors="surrogateescape") if isinstance(self.key, str) else self.key

    def _proof(self, role: bytes, nonces: bytes) -> bytes:
        return hmac.digest(self.as_bytes(), b"politics rpc " + role + nonces, "sha256")


KeySetting = SharedKey | str | bytes | None


def configured_key(setting: KeySetting) -> SharedKey | None:
    """Resolve a `shared_key` argument. None means `$POLITICS_SHARED_KEY`, and `""` means no key.

    Raises:
        BadSharedKey: the key or its mode is invalid. An empty variable is invalid, so a typo cannot disable protection.
    """
    if setting is not None:
        return setting if isinstance(setting, SharedKey) else None if setting in ("", b"") else SharedKey(setting)
    key, mode = os.environ.get("POLITICS_SHARED_KEY"), os.environ.get("POLITICS_SHARED_KEY_MODE", "required")
    if key is None:
        return None
    if not key or OBVIOUS_VARIABLE.fullmatch(key):
        raise BadSharedKey("$POLITICS_SHARED_KEY is empty or an unexpanded variable. Set it to the key, or unset it")
    if mode not in ("required", "optional"):
        raise BadSharedKey(f"$POLITICS_SHARED_KEY_MODE must be required or optional, not {mode!r}")
    return SharedKey(key, required=mode == "required")


def authenticate_server(connection: MessageSocket, challenge: bytes, key: SharedKey, timeout: float) -> None:
    """As a client, answer the server's challenge and verify its proof. Raises `PermissionError` if that fails."""
    if len(challenge) != NONCE_BYTES:
        if key.required:
            raise PermissionError("the server has no shared key. Set the same POLITICS_SHARED_KEY on both sides")
        return
    nonce = secrets.token_bytes(NONCE_BYTES)
    connection.send(Kind.AUTHENTICATE, nonce + key._proof(b"client", challenge + nonce), timeout)
    response = connection.receive(timeout, whole=timeout)
    if not hmac.compare_digest(response.body, key._proof(b"server", challenge + nonce)):
        raise PermissionError("the server has a different shared key. Set the same POLITICS_SHARED_KEY on both sides")


def authenticate_client(connection: MessageSocket, key: SharedKey, timeout: float) -> Message | None:
    """As a server, send a challenge, verify the client's proof and send our own.

    Returns:
        None if the client proved the key. If it skipped the handshake, its first call, which is not decoded yet.

    Raises:
        PermissionError: the client has a different key.
    """
    challenge = secrets.token_bytes(NONCE_BYTES)
    connection.send(Kind.GREETING, challenge)
    message = connection.receive(whole=timeout) if key.required else connection.receive()
    if message.kind is not Kind.AUTHENTICATE:
        return message
    nonces, proof = challenge + message.body[:NONCE_BYTES], message.body[NONCE_BYTES:]
    if not hmac.compare_digest(proof, key._proof(b"client", nonces)):
        connection.send(Kind.RESULT)
        raise PermissionError("it has a different shared key")
    connection.send(Kind.RESULT, key._proof(b"server", nonces))
    return None
