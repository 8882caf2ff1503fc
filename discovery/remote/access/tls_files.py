"""Keeps TLS contexts in step with the files that they were loaded from."""

import contextlib
import hashlib
import os
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path

from discovery.loggers import guarded_logger
from election.runtime.forks import no_fork

log = guarded_logger("discovery")

ContextSource = Callable[[], ssl.SSLContext]


class ReloadedFiles:
    """A set of PEM files, and the last context that each loader has made from them. Thread-safe.

    Args:
        paths: absolute paths. Their symlinks must be unresolved, because Kubernetes renews a secret by swapping one.
    """

    def __init__(self, paths: Iterable[Path]) -> None:
        self._paths = list(paths)
        self._loaded: dict[ContextSource, tuple[list[bytes], ssl.SSLContext]] = {}  # with the digests of its files
        self._has_warned = False  # since the files were last usable

    def context(self, load: ContextSource) -> ssl.SSLContext:
        """Return the context from `load`, which is called again if the files have changed.

        Only the first load raises. After that, the last good context is returned while the files are unusable.
        """
        if load not in self._loaded:
            digests = []
            with contextlib.suppress(OSError):  # `load` can read a pipe, and reports a missing file itself
                digests = self._digests()
            return self._load(load, digests)
        loaded_digests, context = self._loaded[load]
        try:
            digests = self._digests()
            if digests != loaded_digests:
                context = self._load(load, digests)
        except (OSError, ValueError) as exc:
            if not self._has_warned:
                self._has_warned = True
                names = ", ".join(path.name for path in self._paths)
                log.warning("cannot reload %s, so the previous TLS files stay in use: %s", names, exc)
        else:
            self._has_warned = False
        return context

    def _load(self, load: ContextSource, digests: list[bytes]) -> ssl.SSLContext:
        """Make and keep a context. `digests` are from before the load, so a change during it causes another."""
        with no_fork:
            context = load()
        self._loaded[load] = digests, context
        return context

    def _digests(self) -> list[bytes]:
        """Hash the files, because a renewal can preserve their sizes and timestamps. Raises `OSError`."""
        for path in self._paths:
            if os.path.realpath(path.parent) == os.path.realpath("/dev/fd"):  # its number may have been reused
                raise OSError(f"{path} is a file descriptor, which is read only once")
            if not path.is_file():  # opening a pipe could block
                raise OSError(f"{path} is missing, or is not a regular file")
        return [hashlib.sha256(path.read_bytes()).digest() for path in self._paths]
