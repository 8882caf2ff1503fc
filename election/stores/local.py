"""`local://`, which stands for an SQLite file in the user's state directory."""

from pathlib import Path

from election.errors import BadStoreURL
from election.stores.urls.errors import invalid_url
from election.stores.urls.schemes import split_scheme

LOCAL_URL = "local://"


def local_file() -> Path:
    """Return the file of `local://`. Raises `BadStoreURL` if the user has no home directory."""
    import platformdirs  # lazily, because most applications use a server

    try:
        return platformdirs.user_state_path("politics") / "politics.db"
    except RuntimeError as exc:  # no $HOME and no passwd entry
        raise BadStoreURL(
            "local:// needs a home directory, and this user has none. "
            "Set $POLITICS_STORE or --store to a server, or to a file: sqlite:////PATH/leases.db"
        ) from exc


def is_local_file(path: Path) -> bool:
    """Return whether `path` is the file of `local://`."""
    try:
        return path == local_file()
    except BadStoreURL:
        return False


def local_file_url() -> str:
    """Return the SQLite URL that `local://` stands for. Raises as `local_file` does."""
    return f"sqlite:///{local_file()}"


def expand_local(url: str) -> str:
    """Return `url`, or the SQLite URL with the same options if it is `local://`. Raises `BadStoreURL`."""
    scheme, rest = split_scheme(url)
    if scheme != "local":
        return url
    location, separator, query = rest.partition("?")
    if location != "//":
        raise invalid_url(url, ValueError("write local://, or sqlite:///PATH for another file"))
    return local_file_url() + separator + query
