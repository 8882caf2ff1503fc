"""The index of lease names in one memcached, which cannot list its own keys.

Names go into the first page until it is full, and then into an overflow page chosen by hash. Earlier releases know
only the first page and let it grow to 512 KB, so it keeps its key and format, and we never remove a name from it.
"""

import zlib
from collections.abc import Sequence

from pymemcache.client.base import Client

from election.stores.memcached.listed_names import PAGE_BYTES, pack_page, unpack_page

FIRST_PAGE = b"politics-names"
OVERFLOW_PAGES = [b"politics-names-%d" % number for number in range(96)]
"""Few enough that all pages fit into one of memcached's 1 MB slab pages."""
WRITE_ATTEMPTS = 5


def read(client: Client) -> set[bytes]:
    """Return every name in the index."""
    pages = [client.get(FIRST_PAGE), *client.get_many(OVERFLOW_PAGES).values()]
    return {name for page in pages for name in unpack_page(page or b"")}


def add(client: Client, names: Sequence[bytes]) -> bool:
    """Add the names that are missing. Return False if concurrent writers won every attempt."""
    for _ in range(WRITE_ATTEMPTS):
        page, cas = client.gets(FIRST_PAGE)
        listed = unpack_page(page or b"")
        missing = sorted({*names}.difference(listed))
        if not missing:
            return True
        if len(b"\n".join(listed + missing)) > PAGE_BYTES:
            return _add_overflow(client, missing)
        if _write(client, FIRST_PAGE, listed + missing, cas):
            return True
    return False


def _add_overflow(client: Client, names: Sequence[bytes]) -> bool:
    pending: dict[bytes, set[bytes]] = {}
    for name in names:
        key = OVERFLOW_PAGES[zlib.crc32(name) % len(OVERFLOW_PAGES)]
        pending.setdefault(key, set()).add(name)
    for _ in range(WRITE_ATTEMPTS):
        pages = client.gets_many(list(pending))
        for key in list(pending):
            page, cas = pages.get(key, (b"", None))
            listed = unpack_page(page)
            missing = sorted(pending[key].difference(listed))
            if not missing or _write(client, key, listed + missing, cas):
                del pending[key]
        if not pending:
            return True
    return False


def _write(client: Client, key: bytes, names: Sequence[bytes], cas: bytes | None) -> bool:
    page = pack_page(names)
    if cas is None:
        return bool(client.add(key, page, noreply=False))
    return bool(client.cas(key, page, cas, noreply=False))
