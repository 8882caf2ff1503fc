"""The shared key and its settings. `handshake.py` proves it."""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field

from discovery.errors import BadSharedKey
from discovery.loggers import guarded_logger
from discovery.remote.access import key_file
from discovery.remote.access.key_file import MIN_KEY_BYTES as MIN_KEY_BYTES
from election.runtime.loggers import warn_once
from election.values.environment import read_variable, warn_about_literal_secret
from election.values.variables import OBVIOUS_VARIABLE

log = guarded_logger("discovery")

MAX_FALLBACKS = 7
_LINE_ENDINGS = b"", b"\n", b"\r\n"
MAX_ACCEPTED_KEYS = (1 + MAX_FALLBACKS) * (1 + len(_LINE_ENDINGS))
"""The maximum length of `SharedKey.accepted`: the key and each fallback, as given and with each line ending."""
KEY_REMEDY = "Set the same POLITICS_SHARED_KEY on both sides. To create a key, run: openssl rand -hex 32"


@dataclass(frozen=True)
class SharedKey:
    """A key that processes must prove before they can register, call or borrow.

    `shared_key="..."` is short for `shared_key=SharedKey("...")`.

    Args:
        key: a random string of at least 16 bytes, the same on every host. A final newline makes no difference.
        required: set this to False during a rolling upgrade, to also accept processes that have no key yet.
        fallbacks: up to seven further keys to accept during a rotation. Only `key` signs announcements.

    Raises:
        BadSharedKey: a key is too short, or `fallbacks` is not a list of at most seven keys.
    """

    key: str | bytes = field(repr=False)
    required: bool = True
    fallbacks: Sequence[str | bytes] = field(default=(), repr=False)

    def __post_init__(self) -> None:
        if not _is_long_enough(self.key):
            raise BadSharedKey(f"A shared key needs at least {MIN_KEY_BYTES} bytes. Create one: openssl rand -hex 32")
        fallbacks = self.fallbacks
        if not isinstance(fallbacks, Sequence) or len(fallbacks) > MAX_FALLBACKS or isinstance(fallbacks, str | bytes):
            raise BadSharedKey(f"The fallbacks of a shared key must be a list of at most {MAX_FALLBACKS} keys")
        if not all(map(_is_long_enough, fallbacks)):
            raise BadSharedKey(
                f"A fallback shared key needs at least {MIN_KEY_BYTES} bytes. "
                "Separate those in $POLITICS_SHARED_KEY_FALLBACKS with commas"
            )
        object.__setattr__(self, "fallbacks", tuple(fallbacks))

    def as_bytes(self) -> bytes:
        """Return the key, exactly as it was given."""
        return _encode(self.key)

    @property
    def accepted(self) -> list[bytes]:
        """Every key that a peer may use, starting with our own."""
        return spellings(self.as_bytes(), *map(_encode, self.fallbacks))


@dataclass(frozen=True)
class DefaultKey:
    """The key in this user's key file. It is read on each use, so a client can start before the server that creates it.

    Attributes:
        required: False for a client that trusts its server for another reason, such as a certificate. It then also
            calls a server that has no key, and offers no key to a server that rejects this one.
    """

    required: bool = True

    def as_bytes(self) -> bytes:
        """Return the key that signs announcements."""
        return key_file.known_keys()[0]

    @property
    def accepted(self) -> list[bytes]:
        """Every key that a peer may use, starting with our own."""
        return key_file.known_keys()[:MAX_ACCEPTED_KEYS]

    def prepare_to_serve(self, *, is_loopback: bool) -> None:
        """Create the key file. If that fails, raise `BadSharedKey`, or only warn if the server is on loopback."""
        try:
            key_file.ensure_key()
        except OSError as exc:
            problem = f"Cannot save a default key ({exc}), so no other process can call this one. {KEY_REMEDY}"
            if not is_loopback:
                raise BadSharedKey(problem) from None
            warn_once(log, "%s", problem)  # this may be a test, whose client is in the same process


Key = SharedKey | DefaultKey
KeySetting = Key | str | bytes | None


def spellings(*keys: bytes) -> list[bytes]:
    """Return the keys as given, and then each one with and without a final newline.

    Stripping the newline instead would lock out the peers that use the key as it was given to them.
    """
    variants = list(keys)
    for key in keys:
        stripped = key.rstrip(b"\r\n")
        if stripped:
            variants += [stripped + ending for ending in _LINE_ENDINGS]
    return list(dict.fromkeys(variants))  # without duplicates, in order


def configured_key(setting: KeySetting) -> Key | None:
    """Resolve a `shared_key` argument. None means `$POLITICS_SHARED_KEY` or else the key file, and `""` means no key.

    Raises:
        BadSharedKey: a key or the mode is invalid. An empty key is invalid, so a typo cannot disable protection.
    """
    if isinstance(setting, Key):
        return setting
    if setting is not None:
        return None if setting in ("", b"") else SharedKey(setting)
    key = os.environ.get("POLITICS_SHARED_KEY")
    mode = read_variable("POLITICS_SHARED_KEY_MODE") or "required"
    fallbacks = _configured_fallbacks()
    if mode not in ("required", "optional"):
        raise BadSharedKey(f"$POLITICS_SHARED_KEY_MODE must be required or optional, not {mode!r}")
    if key is None:
        if fallbacks:
            raise BadSharedKey("$POLITICS_SHARED_KEY_FALLBACKS is set without $POLITICS_SHARED_KEY. Set both or none")
        return DefaultKey() if mode == "required" else None
    warn_about_literal_secret("POLITICS_SHARED_KEY", key)
    if not key.strip() or OBVIOUS_VARIABLE.fullmatch(key.strip()):
        raise BadSharedKey("$POLITICS_SHARED_KEY is empty or an unexpanded variable. Set it to the key, or unset it")
    if any(map(OBVIOUS_VARIABLE.fullmatch, fallbacks)):
        raise BadSharedKey("$POLITICS_SHARED_KEY_FALLBACKS lists an unexpanded variable. Replace it with the key")
    return SharedKey(key, required=mode == "required", fallbacks=fallbacks)


def key_for_trusted_server(setting: KeySetting) -> Key | None:
    """Like `configured_key`, for a client whose server does not have to prove the default key."""
    key = configured_key(setting)
    if setting is None and isinstance(key, DefaultKey):
        return DefaultKey(required=False)
    return key


def _configured_fallbacks() -> list[str]:
    name = "POLITICS_SHARED_KEY_FALLBACKS"
    if not read_variable(name):
        return []
    listed = os.environ[name].strip()
    fallbacks = [entry.strip() for entry in re.split("[,\n]", listed) if entry.strip()]
    for text in (listed, *fallbacks):
        warn_about_literal_secret(name, text)
    return fallbacks


def _encode(key: str | bytes) -> bytes:
    return key.encode(errors="surrogateescape") if isinstance(key, str) else key


def _is_long_enough(key: object) -> bool:
    return isinstance(key, str | bytes) and len(_encode(key)) >= MIN_KEY_BYTES
