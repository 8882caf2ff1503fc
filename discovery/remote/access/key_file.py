"""The key that applies if none is set: a random one in a file that only its user can read, like Erlang's cookie.

Only a starting server creates the file, so an import or a client puts no key into a container image.
"""

import contextlib
import itertools
import os
import secrets
import stat
import tempfile
from pathlib import Path

MIN_KEY_BYTES = 16

_UNSAVED_KEY = secrets.token_hex(32).encode()
"""Stands in while there is no key file. Only this process and its forks know it."""

_keys_read: dict[bytes, int] = {}
"""Each key with the number of its latest read. A process keeps its keys after it drops root, or `$HOME` changes."""
_read_numbers = itertools.count()


def known_keys() -> list[bytes]:
    """Return the key that is now in the file, if any, and then those that this process has used before."""
    with contextlib.suppress(OSError):
        _read(_key_path())
    read_at = _keys_read.copy()  # other threads may add to it
    return [*sorted(read_at, key=read_at.__getitem__, reverse=True), _UNSAVED_KEY]


def ensure_key() -> None:
    """Create the key file unless it exists.

    Raises:
        OSError: it cannot be read or created, and this process has not read a key before.
    """
    try:
        path = _key_path()
        if not path.exists():
            _create(path)
        _read(path)
    except OSError:
        if not _keys_read:
            raise


def _key_path() -> Path:
    import platformdirs  # lazily, because a deployment sets its own key

    try:
        directory = platformdirs.user_state_path("politics")
    except RuntimeError as exc:  # no $HOME and no passwd entry
        raise OSError("this user has no home directory") from exc
    return directory / "key"


def _read(path: Path) -> None:
    """Make the key in the file the latest of `_keys_read`."""
    with path.open("rb") as file:
        if os.name == "posix" and os.fstat(file.fileno()).st_mode & stat.S_IRWXO:
            raise PermissionError(f"every user has access to {path}, so delete it")
        key = file.read().strip()
    if len(key) < MIN_KEY_BYTES:
        raise OSError(f"{path} holds no key, so delete it")
    _keys_read[key] = next(_read_numbers)


def _create(path: Path) -> None:
    """Write a new key. No reader sees a partial file, and if several servers start together, the first wins."""
    _make_directory(path.parent)
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix="key-")  # its mode is 600
    draft = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(secrets.token_hex(32).encode() + b"\n")
            file.flush()
            os.fsync(descriptor)
        _give_to_owner_of_parent(draft)
        with contextlib.suppress(FileExistsError):
            os.link(draft, path)
    finally:
        draft.unlink()


def _make_directory(directory: Path) -> None:
    missing = [folder for folder in (directory, *directory.parents) if not folder.exists()]
    for folder in reversed(missing):
        with contextlib.suppress(FileExistsError):
            folder.mkdir(0o700)
            _give_to_owner_of_parent(folder)


def _give_to_owner_of_parent(path: Path) -> None:
    """Under `sudo -E`, root works in a user's home. Whatever root owned there would lock that user out."""
    if os.name == "posix" and os.geteuid() == 0:
        parent = path.parent.stat()
        if parent.st_uid != 0:
            os.chown(path, parent.st_uid, parent.st_gid, follow_symlinks=False)
